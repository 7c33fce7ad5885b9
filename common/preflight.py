"""What `make` checks before it installs: Python and OpenGL. Uses only the standard library, of Python 3.6 too."""

import ctypes
import importlib.util
import os
import platform
import sys

PYTHON_VERSIONS = [(3, 11), (3, 12), (3, 13)]  # Meta-World allows no later one


def opengl_backend() -> str:
    return os.environ.get("MUJOCO_GL", "").lower().strip() or ("cgl" if sys.platform == "darwin" else "egl")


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


def main() -> None:
    if sys.version_info[:2] not in PYTHON_VERSIONS:
        sys.exit(
            f"{sys.executable} is Python {platform.python_version()}, but 3.11 to 3.13 is needed; "
            "choose one as in: make quickstart PYTHON=python3.12"
        )
    if not importlib.util.find_spec("ensurepip"):
        sys.exit(f"{sys.executable} cannot create environments; on Debian or Ubuntu: apt-get install python3-venv")
    if sys.platform != "linux":
        return
    backend = opengl_backend()
    if backend == "egl" and not has_egl_device():
        packages = "libegl1 libgl1 libgl1-mesa-dri"
    elif backend == "osmesa" and not any(loads(f"libOSMesa.so{suffix}") for suffix in ("", ".6", ".8")):
        packages = "libosmesa6"
    else:
        return
    sys.exit(
        f"OpenGL ({backend}) is missing, and the simulators render with it; on Debian or Ubuntu: "
        f"apt-get install {packages}. To install without it: MUJOCO_GL=disable make install"
    )


if __name__ == "__main__":
    main()
