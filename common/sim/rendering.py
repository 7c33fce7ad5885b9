"""Off-screen rendering with MuJoCo: an OpenGL context, and in it a scene and a rendering context for each model."""

from __future__ import annotations

import atexit
import contextlib
import copy
import ctypes
import functools
import importlib
import os
import re
import sys
import threading
from collections.abc import Iterable, Iterator
from pathlib import Path
from types import ModuleType
from typing import Any, Literal

import cv2
import numpy as np

from common.cli import UserError
from common.installation import require_extra
from common.preflight import opengl_backend
from common.sim.egl_device import training_device
from common.sim.meshes import simplify_meshes
from common.sim.render_thread import RenderThread

# fast: no shadows, reflections and multisampling, and coarser capsules and floors. smooth: fast, but colors are drawn
# at twice the size and averaged, since in software multisampling smooths no edge. draft: fast, with simplified meshes.
Quality = Literal["full", "smooth", "fast", "draft"]
Backdrop = tuple[bytes, np.ndarray, np.ndarray]  # of what stands still: its poses, pixels and depth
FLOOR_CELL = 4.0  # m; size of the floor's polygons in masks and in the fast quality
COARSE_SHAPES = (16, 8)  # slices and stacks of spheres, capsules and cylinders in the fast quality
SPARE_GEOMS = 1000  # that a scene holds beside the model's geoms and sites, as for tendons
MASK = "mask"  # the name of the model whose segments are drawn, not its colours
MESA_DRIVERS = ("dri/swrast_dri.so", "libgallium*.so", "libOSMesa.so.*")
SOFTWARE = ("llvmpipe", "softpipe", "swrast", "software")  # in the names of renderers that use no GPU
CONTEXT_CLASSES = {"mujoco.gl_context": "GLContext", "dm_control._render": "Renderer"}  # which an import chooses
ENVIRON_LOCK = threading.RLock()  # imports and the start of OpenGL change os.environ for a moment


@contextlib.contextmanager
def with_variable(name: str, value: str) -> Iterator[None]:
    """Sets one environment variable for a while. Others that are set meanwhile, as by an import, stay."""
    before = os.environ.get(name)
    os.environ[name] = value
    try:
        yield
    finally:
        os.environ.pop(name, None)
        if before is not None:
            os.environ[name] = before


def import_simulator(name: str) -> ModuleType:
    """A package of the simulators, imported so that it does not start OpenGL.

    mujoco and dm_control start it when they are imported, which fails without EGL even for physics only and makes a
    later fork unsafe on a GPU. If the program uses their own renderers, these choose their backend then.
    """
    require_extra("sim", name.partition(".")[0])
    with ENVIRON_LOCK:
        if name not in sys.modules:
            pending = CONTEXT_CLASSES.keys() - sys.modules.keys()
            with with_variable("MUJOCO_GL", "disable"):
                importlib.import_module(name)
            for module in pending & sys.modules.keys():
                setattr(sys.modules[module], CONTEXT_CLASSES[module], functools.partial(late_context, module))
        return importlib.import_module(name)


def late_context(module: str, *size: int, **named_size: int) -> Any:
    """The OpenGL context of another library's renderer, as if we had not imported that library first."""
    vars(sys.modules[module]).pop(CONTEXT_CLASSES[module], None)
    return getattr(importlib.reload(sys.modules[module]), CONTEXT_CLASSES[module])(*size, **named_size)


mujoco = import_simulator("mujoco")
vars(mujoco).setdefault("GLContext", functools.partial(late_context, "mujoco.gl_context"))
STATIC = mujoco.mjtCatBit.mjCAT_STATIC.value  # of geoms that are welded to the world
HIDDEN = mujoco.mjtGeom.mjGEOM_NONE.value


def start_opengl(backend: str, size: int) -> Any:
    """MuJoCo's OpenGL context; with EGL on the GPU that trains. MuJoCo itself would always take the first one."""
    if "torch" in sys.modules:  # a program that may train later, unlike the workers that render for our scripts
        with contextlib.suppress(ImportError):
            importlib.import_module("triton")  # its LLVM crashes if Mesa's was loaded first
    # Mesa's software renderer would start a thread per core for every environment. There are about as many environments
    # as cores, so rendering in one thread is faster.
    os.environ.setdefault("LP_NUM_THREADS", "0")
    opengl = importlib.import_module(f"mujoco.{backend}")
    # `Offscreen` frees it. MuJoCo's finalizer fails on one that did not start, and with OSMesa at Python's exit.
    make_context = type("GLContext", (opengl.GLContext,), {"__del__": lambda context: None})
    is_first = backend == "egl" and opengl.EGL_DISPLAY is None  # a process keeps its first display
    if is_first and "MUJOCO_EGL_DEVICE_ID" not in os.environ and (gpu := training_device()):
        with contextlib.suppress(Exception), with_variable("MUJOCO_EGL_DEVICE_ID", gpu):
            return make_context(size, size)
        opengl.EGL_DISPLAY = None  # which did not start
    return make_context(size, size)


def opengl_advice() -> str:
    """What to do if OpenGL does not start. EGL hides why a driver does not load, so this loads Mesa's itself."""
    folders = [Path("/usr/lib64"), Path("/usr/lib"), *Path("/usr/lib").glob("*-linux-gnu")]
    for driver in (path for folder in folders for pattern in MESA_DRIVERS for path in folder.glob(pattern)):
        try:
            ctypes.CDLL(str(driver))
        except OSError as error:
            if old := re.match(r"(.*libstdc\+\+\S*): version", str(error)):
                return (
                    f"{old[1]} is too old for the system's driver; update it (`conda install -c conda-forge "
                    "libstdcxx-ng`), or set LD_PRELOAD to the system's libstdc++.so.6"
                )
    return (
        "on Debian or Ubuntu use MUJOCO_GL=egl after `apt-get install libegl1 libgl1 libgl1-mesa-dri`, or "
        "MUJOCO_GL=osmesa after `apt-get install libosmesa6`"
    )


def is_software(renderer: str) -> bool:
    return any(word in renderer.lower() for word in SOFTWARE)


def describe_renderer() -> str:
    """The name of the current OpenGL context's renderer. EGL falls back on software in silence, so this says it."""
    from OpenGL import GL  # only here: the backend must be chosen first

    name = GL.glGetString(GL.GL_RENDERER).decode()
    return f"{name}, in software without a GPU" if is_software(name) else name


class Offscreen:
    """Draws models of one physics, as one camera sees them; the model called "mask" as segments.

    Whatever draws must run within `thread.call`. `renderer` is the name of what renders.
    Raises `UserError` with the packages to install if OpenGL cannot start.
    """

    def __init__(
        self,
        models: dict[str, mujoco.MjModel],
        data: mujoco.MjData,
        view: mujoco.MjvCamera,
        *,
        size: int,
        quality: Quality,
        simplify: np.ndarray | None = None,
        keep_backdrop: bool = False,
    ) -> None:
        """`data`: of the physics; `size`: height and width in pixels.

        `simplify`: bool (bodies,), those whose meshes are drawn with fewer triangles.
        `keep_backdrop`: draw what stands still only once. Needs no shadows, and a fixed camera, light and sky.
        """
        self._backdrops: dict[str, Backdrop] | None = {} if keep_backdrop else None
        self._simplify = simplify
        self.models, self._data, self._fast = models, data, quality != "full"
        self._size = size
        sizes = {name: 2 * size if quality == "smooth" and name != MASK else size for name in models}
        self._pixels = {name: np.empty((side, side, 3), np.uint8) for name, side in sizes.items()}
        self._view = view
        self._visual_option = mujoco.MjvOption()
        self._visual_option.flags[mujoco.mjtVisFlag.mjVIS_RANGEFINDER] = 0  # as in dm_control
        self.thread = RenderThread()
        with ENVIRON_LOCK:
            self.thread.call(lambda: self._start(sizes))
        self.scenes = {name: self._make_scene(model, name == MASK) for name, model in models.items()}
        atexit.register(self.thread.stop)  # before the exit handlers that OpenGL's bindings may have registered

    def _start(self, sizes: dict[str, int]) -> None:
        backend = opengl_backend()
        try:
            gl = start_opengl(backend, self._size)
            self.thread.cleanup.callback(gl.free)
            gl.make_current()
            self.contexts = {}
            for name, side in sizes.items():
                self.contexts[name] = self._make_context(self.models[name], side, name == MASK)
                self.thread.cleanup.callback(self.contexts[name].free)
        except Exception as error:  # the bindings raise anything from AttributeError to their own GLError
            cause = " ".join(str(error).split())
            raise UserError(
                f"OpenGL cannot start for rendering with MUJOCO_GL={backend}: {opengl_advice()} ({cause})"
            ) from error
        self.renderer = describe_renderer()
        if backend == "egl":  # MuJoCo would end the display at exit, before dm_control has freed its contexts on it
            atexit.unregister(sys.modules["mujoco.egl"].EGL.eglTerminate)

    def _make_context(self, model: mujoco.MjModel, size: int, masks: bool) -> mujoco.MjrContext:
        model = copy.copy(model)  # the settings are those of the context alone
        if self._simplify is not None:
            simplify_meshes(model, self._simplify)
        quality, offscreen = model.vis.quality, model.vis.global_
        # Clearing a larger buffer costs more than drawing.
        offscreen.offwidth = offscreen.offheight = size
        if self._fast or masks:
            quality.offsamples = quality.shadowsize = 0
            # A plane is drawn as a grid, up to 200 x 200 cells, for smooth light.
            model.geom_size[model.geom_type == mujoco.mjtGeom.mjGEOM_PLANE, 2] = FLOOR_CELL
        if self._fast:
            quality.numslices, quality.numstacks = COARSE_SHAPES
        return mujoco.MjrContext(model, mujoco.mjtFontScale.mjFONTSCALE_150)

    def _make_scene(self, model: mujoco.MjModel, masks: bool) -> mujoco.MjvScene:
        scene = mujoco.MjvScene(model, model.ngeom + model.nsite + SPARE_GEOMS)
        if self._fast:
            scene.flags[mujoco.mjtRndFlag.mjRND_SHADOW] = 0
            scene.flags[mujoco.mjtRndFlag.mjRND_REFLECTION] = 0
        if masks:
            scene.flags[mujoco.mjtRndFlag.mjRND_SEGMENT] = 1
            scene.flags[mujoco.mjtRndFlag.mjRND_IDCOLOR] = 1
        return scene

    def draw(self, name: str, without: Iterable[int] = ()) -> np.ndarray:
        """A model in the present state: uint8 (H, W, 3) with the lowest row first, overwritten by the next call.

        without: the segments of `draw_segments` to leave out.
        """
        scene, pixels = self.scenes[name], self._pixels[name]
        category = mujoco.mjtCatBit.mjCAT_ALL.value
        if self._view.trackbodyid >= 0:  # MuJoCo would lag behind the body, by as much as the earlier frames decide
            self._view.lookat = self._data.subtree_com[self._view.trackbodyid]
        mujoco.mjv_updateScene(self.models[name], self._data, self._visual_option, None, self._view, category, scene)
        for segment in without:
            scene.geoms[segment - 1].type = HIDDEN
        if self._backdrops is None:
            self._render(name)
        else:
            self._render_on_backdrop(name, self._backdrops)
        if len(pixels) == self._size:
            return pixels
        return cv2.resize(pixels, (self._size, self._size), interpolation=cv2.INTER_AREA)

    def _render_on_backdrop(self, name: str, backdrops: dict[str, Backdrop]) -> None:
        scene, pixels = self.scenes[name], self._pixels[name]
        geoms = scene.geoms[: scene.ngeom]
        if any(geom.rgba[3] != 1 for geom in geoms):  # glass needs what lies behind it
            return self._render(name)
        still = [geom for geom in geoms if geom.category == STATIC]
        poses = b"".join(geom.pos.tobytes() + geom.mat.tobytes() for geom in still)
        if name not in backdrops or backdrops[name][0] != poses:
            depth = self._render_without(name, [geom for geom in geoms if geom.category != STATIC], has_sky=True)
            backdrops[name] = poses, pixels.copy(), depth
        _, backdrop, backdrop_depth = backdrops[name]
        is_behind = self._render_without(name, still, has_sky=False) <= backdrop_depth
        cv2.copyTo(backdrop, is_behind.view(np.uint8), pixels)

    def _render(self, name: str, depth: np.ndarray | None = None) -> None:
        context, pixels = self.contexts[name], self._pixels[name]
        rect = mujoco.MjrRect(0, 0, len(pixels), len(pixels))
        mujoco.mjr_setBuffer(mujoco.mjtFramebuffer.mjFB_OFFSCREEN, context)
        mujoco.mjr_render(rect, self.scenes[name], context)
        mujoco.mjr_readPixels(pixels, depth, rect, context)

    def _render_without(self, name: str, hidden: list[Any], has_sky: bool) -> np.ndarray:
        """Renders the scene's other geoms. Returns their depth (H, W), which is 0 far away."""
        scene, depth = self.scenes[name], np.empty(self._pixels[name].shape[:2], np.float32)
        self.contexts[name].readDepthMap = mujoco.mjtDepthMap.mjDEPTH_ZEROFAR
        types = [geom.type for geom in hidden]
        for geom in hidden:
            geom.type = HIDDEN
        scene.flags[mujoco.mjtRndFlag.mjRND_SKYBOX] = has_sky
        self._render(name, depth)
        scene.flags[mujoco.mjtRndFlag.mjRND_SKYBOX] = True
        for geom, kind in zip(hidden, types):
            geom.type = kind
        return depth

    def draw_segments(self, without: Iterable[int] = ()) -> tuple[np.ndarray, list[tuple[int, int]]]:
        """The segment of each pixel, int (H, W) with the lowest row first; and of each segment the object's (mjtObj,
        id), (-1, -1) for nothing."""
        segments = self.draw(MASK, without)[..., :2].view("<u2")[..., 0].astype(int)  # blue is 0 below 65,536 geoms
        scene = self.scenes[MASK]
        objects = [(-1, -1)] * (scene.ngeom + 1)
        for geom in scene.geoms[: scene.ngeom]:
            if geom.segid >= 0:
                objects[geom.segid + 1] = (geom.objtype, geom.objid)
        return segments, objects

    def opacities(self) -> np.ndarray:
        """The opacity of each segment that `draw_segments` has last returned."""
        scene = self.scenes[MASK]
        return np.array([1, *(geom.rgba[3] for geom in scene.geoms[: scene.ngeom])])

    def close(self) -> None:
        """Free the OpenGL context and all in it."""
        atexit.unregister(self.thread.stop)
        self.thread.stop()
