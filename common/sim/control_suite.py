"""The Distracting Control Suite: dm_control's tasks with a clip on the skybox, and walks of camera and colors."""

from __future__ import annotations

import ctypes
import importlib
from collections.abc import Mapping
from types import SimpleNamespace
from typing import Any

import cv2
import numpy as np

from common.sim import scene
from common.sim.base import DistractingEnv, Step, flatten
from common.sim.distractors import CameraWalk, ColorWalk
from common.sim.rendering import MASK, Offscreen, import_simulator, mujoco

FACE_MARGIN = 0.1  # around the view, for the filtering of texels at the edges of the skybox
MIN_CAMERA_HEIGHT = 0.05  # m above the floor
PUSH_PROBABILITY = 0.02  # of each step
BACKDROPS = ("grid", "background")  # the materials of floors and walls, through which the clip may show
CAMERAS = {"quadruped": "y", "dog": "y-axis"}  # their first one is far away, or follows the ball
LEVEL = np.array([(1, 0, 0), (0, 0, -1), (0, 1, 0)])  # the rotation of an upright camera that looks along y


class NamedState(np.ndarray):
    """A state as the vector of `flatten`, which can also be read as dm_control's dict: by name, and in its order."""

    observations: Mapping[str, Any] = {}

    @classmethod
    def of(cls, observations: Mapping[str, Any]) -> NamedState:
        state = flatten(observations).view(cls)
        state.observations = observations
        return state

    def __getitem__(self, key: Any) -> Any:
        return self.observations[key] if isinstance(key, str) else self.view(np.ndarray)[key]

    def __contains__(self, key: Any) -> bool:
        return key in (self.observations if isinstance(key, str) else self.view(np.ndarray))

    def __array_wrap__(self, array: Any, context: Any = None, return_scalar: bool = False) -> Any:
        """What is computed from a state is a plain array or number."""
        return array[()] if return_scalar else array

    def keys(self) -> Any:
        return self.observations.keys()

    def values(self) -> Any:
        return self.observations.values()

    def items(self) -> Any:
        return self.observations.items()


class DCSEnv(DistractingEnv):
    """A task of the Distracting Control Suite. Use `make_env`."""

    _changing_assets = ("hfield",)
    # The world's direction of each face of the skybox, in OpenGL's order.
    _FACES = np.array([(1, 0, 0), (-1, 0, 0), (0, 0, 1), (0, 0, -1), (0, -1, 0), (0, 1, 0)])
    _FACE_LEADS = (_FACES[None] - _FACES[:, None]).astype(float)  # (faces, other faces, 3)
    _BELOW = 3
    _CORNERS = np.array([(-1, -1, -1), (-1, 1, -1), (1, -1, -1), (1, 1, -1)])  # of the view; a camera looks along -z

    def _load(self) -> int:
        suite = import_simulator("dm_control.suite")
        suite.quadruped.np = SimpleNamespace(**vars(np) | {"in1d": np.isin})  # NumPy 2.4 has removed that name
        # The seed is for lqr, whose model is random.
        self._env = suite.load(*self.task.name.split("-"), task_kwargs={"time_limit": float("inf"), "random": 0})
        self._env.physics._make_rendering_contexts = lambda: None  # quadruped-escape would start its own OpenGL
        self.model, self.data = self._env.physics.model.ptr, self._env.physics.data.ptr
        self.step_seconds = self._env.control_timestep()
        self.action_range = np.where(self.model.actuator_ctrllimited, self.model.actuator_ctrlrange.T, [[-1], [1]])
        usual = CAMERAS.get(self.task.name.partition("-")[0], "0")
        self.view = scene.model_camera(self.model, " ".join(self.camera) or usual)
        self._camera_walk: CameraWalk | None = None
        extent = np.tan(np.radians(self.model.cam_fovy[self.view.fixedcamid] / 2))
        self._corners = (self._CORNERS * (extent, extent, 1)).T
        self._terrain = self.model.geom_type == mujoco.mjtGeom.mjGEOM_HFIELD  # it has no material
        self._backdrops = [number for number in range(self.model.nmat) if self.model.mat(number).name in BACKDROPS]
        return sum(int(np.prod(spec.shape)) for spec in self._env.observation_spec().values())

    def _reset_physics(self, seed: np.random.SeedSequence) -> np.ndarray:
        self._env.task._random = np.random.RandomState(np.random.MT19937(seed))
        self._push_rng = np.random.default_rng(seed.spawn(1)[0])
        return NamedState.of(self._env.reset().observation)

    def _step_physics(self, action: np.ndarray) -> Step:
        if self.pushes and self._push_rng.random() < PUSH_PROBABILITY:
            is_planar = self.model.jnt_type[0] != mujoco.mjtJoint.mjJNT_FREE
            pitch = self.data.joint("rooty").qvel if is_planar else self.data.qvel[4:5]
            pitch += self._push_rng.normal(0, self.pushes)
            self._env.physics.forward()
        time_step = self._env.step(action)
        terminated = self._env._reset_next_step  # only lqr ends by itself
        return NamedState.of(time_step.observation), time_step.reward, terminated, False, {}

    def _make_offscreen(self) -> Offscreen:
        models = dict.fromkeys([*self.renders, *[MASK] * self.masks], self.model)
        simplify = self._agent_bodies if self.quality == "draft" else None
        self._has_skybox = False
        return Offscreen(models, self.data, self.view, size=self.size, quality=self.quality, simplify=simplify)

    def _start_walks(self, camera: np.random.SeedSequence, color: np.random.SeedSequence) -> None:
        scales, data, index = self.distractors, self.data, self.view.fixedcamid
        self._color_walk = ColorWalk(np.random.default_rng(color), scales.color_scale, self.model.mat_rgba[:, :3])
        self._moving.append(self._color_walk)
        if not scales.camera_scale:  # the task's own camera, to the last bit
            return
        rng, (_, up, backward) = np.random.default_rng(camera), data.cam_xmat[index].reshape(3, 3).T
        offset = data.cam_xpos[index] - data.subtree_com[1]
        distance = np.linalg.norm(offset)  # of the point that the camera looks at
        # A camera that follows the agent from the side walks around its centre of mass. Any other walks around its own
        # pose, in its own coordinates: it may stand still, or look straight down.
        self._orbits = self.model.cam_mode[index] == mujoco.mjtCamLight.mjCAMLIGHT_TRACKCOM and up[2] > 0.5
        if self._orbits:
            self._camera_walk = CameraWalk(rng, scales.camera_scale, offset, offset - distance * backward)
        else:
            # One that the floor would stop stays above its own pose, or a narrow view would lose the agent.
            lowest = data.cam_xpos[index, 2] - distance * up[2] * np.pi / 2 * scales.camera_scale
            sinks = lowest > MIN_CAMERA_HEIGHT or self.version == 1
            self._camera_walk = CameraWalk(rng, scales.camera_scale, distance * LEVEL[:, 2], np.zeros(3), sinks)
        self._moving.append(self._camera_walk)

    def _draw(self) -> dict[str, np.ndarray]:
        data, index = self.data, self.view.fixedcamid
        result, masks = {}, None
        for render in self.renders:
            plain = data.cam_xpos[index].copy(), data.cam_xmat[index].copy()
            colors = self.model.mat_rgba.copy(), self.model.geom_rgba.copy()
            if render == "distractor":
                self._distract(along_x=abs(plain[1][2]) > abs(plain[1][5]))
            result[f"{render}/observation"] = self._offscreen.draw(render)[::-1].copy()
            self.model.mat_rgba[:], self.model.geom_rgba[:] = colors
            if self.masks:
                if masks is None or self._camera_walk:  # from one place, both renders see the same of the agent
                    masks = self._masks(self._draw_segments())
                result |= {f"{render}/{name}": mask[::-1].copy() for name, mask in masks.items()}
            data.cam_xpos[index], data.cam_xmat[index] = plain
        return result

    def _move_camera(self, walk: CameraWalk) -> None:
        position, rotation = self.data.cam_xpos[self.view.fixedcamid], self.data.cam_xmat[self.view.fixedcamid]
        offset, turned = walk.pose()
        if self._orbits:
            position[:] = self.data.subtree_com[1] + offset
        else:
            to_world = rotation.reshape(3, 3) @ LEVEL.T
            position += to_world @ (offset - walk.start)
            turned = to_world @ turned
        position[2], rotation[:] = max(position[2], MIN_CAMERA_HEIGHT), turned.ravel()

    def _distract(self, along_x: bool) -> None:
        """Set colours, camera and skybox of the distractor render. `along_x`: the task's camera looks along x, not y.

        The skybox is seen from the inside, so a mirrored frame appears as it is, and it is upright on the four sides.
        The face below shows the reflection of the one in front of the task's camera: no edge lies in the picture.
        """
        GL = importlib.import_module("OpenGL.GL")  # only here: the backend must be chosen first

        self.model.mat_rgba[:, :3] = self._color_walk.rgb
        self.model.mat_rgba[self._backdrops, 3] = self.model.geom_rgba[self._terrain, 3] = self.task.floor_alpha
        if self._camera_walk:
            self._move_camera(self._camera_walk)

        skybox = self.model.tex_type.tolist().index(mujoco.mjtTexture.mjTEXTURE_SKYBOX)
        GL.glBindTexture(GL.GL_TEXTURE_CUBE_MAP, int(self._offscreen.contexts["distractor"].texture[skybox]))
        GL.glTexParameteri(GL.GL_TEXTURE_CUBE_MAP, GL.GL_TEXTURE_MIN_FILTER, GL.GL_LINEAR)  # there are no mipmaps
        frame = cv2.cvtColor(self._player.frame, cv2.COLOR_RGB2RGBA)  # drivers widen texels more slowly
        if not self._has_skybox:  # of the clip's size, in place of the task's
            for face in range(GL.GL_TEXTURE_CUBE_MAP_POSITIVE_X, GL.GL_TEXTURE_CUBE_MAP_NEGATIVE_Z + 1):
                GL.glTexImage2D(face, 0, GL.GL_RGB, *frame.shape[:2], 0, GL.GL_RGBA, GL.GL_UNSIGNED_BYTE, frame)
            self._has_skybox = True
        for face in self._faces_in_view():  # writing a face takes time
            texels = frame
            if face == self._BELOW:
                texels = cv2.transpose(frame) if along_x else cv2.flip(frame, 1)
            target, address = GL.GL_TEXTURE_CUBE_MAP_POSITIVE_X + face, ctypes.c_void_p(texels.ctypes.data)
            GL.glTexSubImage2D(target, 0, 0, 0, *frame.shape[1::-1], GL.GL_RGBA, GL.GL_UNSIGNED_BYTE, address)

    def _faces_in_view(self) -> list[int]:
        """The skybox faces that the camera may see. A face is hidden if all corners of the view lie nearer another."""
        rotation = self.data.cam_xmat[self.view.fixedcamid].reshape(3, 3)
        lead = (self._FACE_LEADS @ (rotation @ self._corners)).min(2)  # of each face over each other, at all corners
        is_seen = [max(leads) < FACE_MARGIN for leads in lead.tolist()]
        if self.quality == "full":  # the floor's reflection shows what is above
            is_seen[2] = is_seen[3] = is_seen[2] or is_seen[3]
        return [face for face, seen in enumerate(is_seen) if seen]
