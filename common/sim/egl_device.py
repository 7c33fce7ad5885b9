"""Which of EGL's devices is the GPU that trains. EGL lists all of a machine's GPUs, and in an order of its own."""

from __future__ import annotations

import ctypes
import os
from collections.abc import Callable
from typing import Any

from common.system import TRAINING_GPU

EGL_EXTENSIONS, EGL_CUDA_DEVICE_NV = 0x3055, 0x323A


def cuda_numbers() -> list[int | None]:
    """CUDA's number for each of EGL's devices. None if CUDA_VISIBLE_DEVICES hides it, or if it is not NVIDIA's."""
    from mujoco.egl import egl_ext  # only here: importing it chooses the backend

    def function(name: str, result: type, *arguments: type) -> Callable[..., Any]:
        return ctypes.CFUNCTYPE(result, ctypes.c_void_p, ctypes.c_int, *arguments)(egl_ext.eglGetProcAddress(name))

    query_string = function("eglQueryDeviceStringEXT", ctypes.c_char_p)
    query_attribute = function("eglQueryDeviceAttribEXT", ctypes.c_uint, ctypes.POINTER(ctypes.c_ssize_t))
    numbers: list[int | None] = []
    for device in egl_ext.eglQueryDevicesEXT():
        number = ctypes.c_ssize_t()
        is_nvidia = b"EGL_NV_device_cuda" in (query_string(device, EGL_EXTENSIONS) or b"")
        is_visible = is_nvidia and query_attribute(device, EGL_CUDA_DEVICE_NV, ctypes.byref(number))
        numbers.append(number.value if is_visible else None)
    egl_ext.eglGetError()  # clears the error of a hidden GPU
    return numbers


def training_device() -> str | None:
    """The MUJOCO_EGL_DEVICE_ID of the GPU that trains, or None if that is unknown.

    Where the driver does not tell CUDA's numbers, both are taken to count the GPUs in the same order.
    """
    index = int(os.environ.get(TRAINING_GPU, 0))
    if index in (numbers := cuda_numbers()):
        return str(numbers.index(index))
    visible = os.environ.get("CUDA_VISIBLE_DEVICES", "").replace(" ", "").split(",")
    return visible[index] if index < len(visible) and visible[index].isdigit() else None
