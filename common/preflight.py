"""What `make` checks first: Python, OpenGL and the GPU's driver. Uses only the standard library, of Python 3.6 too."""

import ctypes
import importlib.util
import os
import platform
import re
import shutil
import subprocess
import sys

PYTHON_VERSIONS = [(3, 11), (3, 12), (3, 13)]  # Meta-World allows no later one
DEFAULT_CUDA = "13.0"  # of the torch on PyPI


def opengl_backend() -> str:
    return os.environ.get("MUJOCO_GL", "").lower().strip() or ("cgl" if sys.platform == "darwin" else "egl")


def gpus_are_hidden() -> bool:
    """CUDA reads its list of visible devices up to the first invalid entry, such as -1."""
    first = os.environ.get("CUDA_VISIBLE_DEVICES", "0").split(",")[0].strip()
    return not (first.isdigit() or first.startswith(("GPU-", "MIG-")))


def loads(library: str) -> bool:
    try:
        ctypes.CDLL(library)
    except OSError:
        return False
    return True


def has_egl_device() -> bool:
    """Whether EGL lists a GPU or a software renderer. The library alone also loads without any driver."""
    if not loads("libEGL.so.1") or not (loads("libGL.so.1") or loads("libOpenGL.so.0")):
        return False
    get_function = ctypes.CDLL("libEGL.so.1").eglGetProcAddress
    get_function.restype = ctypes.CFUNCTYPE(ctypes.c_uint, ctypes.c_int, ctypes.c_void_p, ctypes.c_void_p)
    query_devices = get_function(b"eglQueryDevicesEXT")
    count = ctypes.c_int()
    return bool(query_devices and query_devices(0, None, ctypes.byref(count)) and count.value)


def missing_packages() -> str:
    """Debian's packages for what is missing: Python's venv, or OpenGL."""
    packages = [] if importlib.util.find_spec("ensurepip") else ["python3-venv"]
    backend = opengl_backend() if sys.platform == "linux" else ""
    if backend == "egl" and not has_egl_device():
        packages += ["libegl1", "libgl1", "libgl1-mesa-dri"]
    if backend == "osmesa" and not any(loads(f"libOSMesa.so{suffix}") for suffix in ("", ".6", ".8")):
        packages += ["libosmesa6"]
    return " ".join(packages)


def install_and_check_again(packages: str) -> None:
    """Checks in a new process, since EGL looks for its drivers only once."""
    print(f"Installing {packages} with apt-get", flush=True)
    subprocess.run(["apt-get", "update", "-qq"])  # one unreachable source need not stop the rest
    install = ["apt-get", "install", "-y", "-qq", "--no-install-recommends", *packages.split()]
    subprocess.run(install, env=dict(os.environ, DEBIAN_FRONTEND="noninteractive"), stdout=subprocess.DEVNULL)
    os.execv(sys.executable, [sys.executable, "-m", "common.preflight"])


def suitable_cuda(default: str = DEFAULT_CUDA) -> str:
    """The CUDA version of a torch that runs on the driver and cards that nvidia-smi lists; `default` without any."""
    query = ["nvidia-smi", "--query-gpu=driver_version,compute_cap", "--format=csv,noheader"]
    listed = subprocess.run(query, stdout=subprocess.PIPE).stdout.decode() if shutil.which(query[0]) else ""
    gpus = [(int(driver), float(card)) for driver, card in re.findall(r"(\d+)\.[\d.]+, (\d+\.\d)", listed)]
    if not gpus:
        return default
    if all(driver >= 580 and card >= 7.5 for driver, card in gpus):
        return DEFAULT_CUDA
    return "12.8" if any(card >= 10 for _, card in gpus) else "12.6"  # 12.6 has no kernels for Blackwell


def torch_index(cuda: str) -> str:
    """PyTorch's index for a CUDA version, such as 12.6."""
    return "https://download.pytorch.org/whl/cu" + re.sub(r"\D", "", cuda)


def main() -> None:
    """--driver: also checks that the torch on PyPI suits the GPU. --apt: root installs what is missing."""
    if sys.version_info[:2] not in PYTHON_VERSIONS:
        sys.exit(
            f"{sys.executable} is Python {platform.python_version()}, but 3.11 to 3.13 is needed; "
            "choose one as in: make quickstart PYTHON=python3.12"
        )
    cuda = suitable_cuda() if "--driver" in sys.argv and not gpus_are_hidden() else DEFAULT_CUDA
    if cuda != DEFAULT_CUDA:
        sys.exit(
            f"The default torch needs NVIDIA's driver 580 and compute capability 7.5, and this machine has less. For "
            f"CUDA {cuda}, first run `make install TORCH_INDEX={torch_index(cuda)}`; for the CPU, add DEVICE=cpu"
        )
    packages = missing_packages()
    if packages and "--apt" in sys.argv and os.geteuid() == 0 and shutil.which("apt-get"):
        install_and_check_again(packages)
    if packages:
        way_out = ". To continue without the simulators' OpenGL, set MUJOCO_GL=disable" if "lib" in packages else ""
        sys.exit(f"System packages are missing; on Debian or Ubuntu: sudo apt-get install {packages}{way_out}")


if __name__ == "__main__":
    main()
