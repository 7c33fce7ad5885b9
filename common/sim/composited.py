"""Meta-World and Gymnasium's MuJoCo environments, whose distractor render has a clip in place of sky and floor."""

from __future__ import annotations

import functools
from typing import Any
from unittest import mock

import cv2
import gymnasium
import numpy as np

from common.cli import UserError
from common.sim import scene
from common.sim.base import GEOM, DistractingEnv, Step, flatten
from common.sim.rendering import MASK, Offscreen, import_simulator, mujoco
from common.tasks import gymnasium_specs

NOTHING = (-1, -1)  # the segment of the sky
HIDDEN_GROUP = 5  # of geoms; MuJoCo draws the groups 0 to 2


class CompositedEnv(DistractingEnv):
    """A drawing in colour and one of segments serve both renders."""

    def _choose_view(self, default: Any) -> Any:
        """The camera of --camera, which may also be a free one: X Y Z DISTANCE AZIMUTH ELEVATION."""
        if len(self.camera) < 2:
            return scene.model_camera(self.model, *self.camera) if self.camera else default
        try:
            x, y, z, distance, azimuth, elevation = np.asarray_chkfinite(self.camera, float)
        except ValueError:
            raise UserError("--camera takes a name, or six numbers: X Y Z DISTANCE AZIMUTH ELEVATION") from None
        pose = {"lookat": (x, y, z), "distance": distance, "azimuth": azimuth, "elevation": elevation}
        return scene.free_camera(self.model, pose)

    def _make_offscreen(self) -> Offscreen:
        models = dict.fromkeys(["color", *[MASK] * (self.masks or self._distracting)], self.model)
        is_draft, is_fixed, number = (
            self.quality == "draft",
            scene.is_fixed(self.model, self.view),
            self.view.fixedcamid,
        )
        offscreen = Offscreen(
            models,
            self.data,
            self.view,
            size=self.size,
            quality=self.quality,
            simplify=self._agent_bodies if is_draft else None,
            keep_backdrop=is_draft and is_fixed and self.task.suite == "dmw",  # other tasks' lights may move
        )
        if MASK in models:  # Meshes have fine cracks. With their back faces drawn too, no background shows through.
            offscreen.scenes[MASK].flags[mujoco.mjtRndFlag.mjRND_CULL_FACE] = 0
        # OpenGL gives the lowest row first. Meta-World's camera hangs upside down, so its picture is turned too.
        self._flip = int(is_fixed and number >= 0 and self.data.cam_xmat[number, 7] < -0.1)
        self._floors = {
            (GEOM, int(each)) for each in np.flatnonzero(self.model.geom_type == mujoco.mjtGeom.mjGEOM_PLANE)
        }
        self._shows_floor = not is_fixed  # only the floor tells how an agent moves that the camera follows
        return offscreen

    def _draw_segments(self) -> tuple[np.ndarray, list[tuple[int, int]]]:
        segments, objects = self._offscreen.draw_segments()
        return np.flip(segments, self._flip).copy(), objects

    def body_mask(self, names: tuple[str, ...]) -> np.ndarray:
        """The visible pixels of these bodies in the current state, bool (H, W); needs `masks`."""
        wanted = np.isin(np.arange(self.model.nbody), [self.model.body(name).id for name in names])
        segments, objects = self._offscreen.thread.call(self._draw_segments)
        return self._belong(objects, wanted)[segments]

    def _draw(self) -> dict[str, np.ndarray]:
        color = cv2.flip(self._offscreen.draw("color"), self._flip)
        if MASK in self._offscreen.models:
            segments, objects = self._draw_segments()
        result: dict[str, np.ndarray] = {}
        for render in self.renders:
            picture = color
            if render == "distractor":
                is_floor = np.array([each in self._floors for each in objects], np.uint8)
                is_scene = np.array([each != NOTHING for each in objects], np.uint8) - is_floor
                picture = cv2.copyTo(color, is_scene.take(segments), self._player.frame.copy())
                if self._shows_floor:
                    floor = cv2.addWeighted(color, self.task.floor_alpha, picture, 1 - self.task.floor_alpha, 0)
                    cv2.copyTo(floor, is_floor.take(segments), picture)
            result[f"{render}/observation"] = picture
            if self.masks:
                result |= {f"{render}/{name}": mask for name, mask in self._masks(segments, objects).items()}
        return result


def is_gripped(model: Any, data: Any, geom: int) -> bool:
    """Whether both pads press on a geom. Meta-World's own loop over the contacts is slower than its physics."""
    pairs, addresses = data.contact.geom, data.contact.efc_address
    on_geom = (pairs == geom).any(1)
    on_pads = (on_geom & (pairs == model.geom(pad).id).any(1) for pad in ("leftpad_geom", "rightpad_geom"))
    return all(data.efc_force[addresses[on_pad]].sum() > 0 for on_pad in on_pads)


class DMWEnv(CompositedEnv):
    """A task of Distracting Meta-World. Use `make_env`."""

    def _load(self) -> int:
        self._env = import_simulator("metaworld.env_dict").ALL_V3_ENVIRONMENTS[f"{self.task.name}-v3"]()
        # As for the tasks of MT10, the state tells the goal.
        self._env._partially_observable = False
        del self._env.sawyer_observation_space  # a cached property: it would still clip the goal to zero
        self._env._set_task_called = True
        self._env.seeded_rand_vec = True
        self._env.max_path_length = float("inf")  # `max_steps` ends an episode; Meta-World would raise after 500
        self.model, self.data = self._env.model, self._env.data
        self._env.touching_object = functools.partial(is_gripped, self.model, self.data)
        self.step_seconds = self._env.dt
        self.action_range = np.stack([self._env.action_space.low, self._env.action_space.high])
        self.view = self._choose_view(scene.model_camera(self.model, "corner"))
        return self._env.observation_space.shape[0]

    def _reset_physics(self, seed: np.random.SeedSequence) -> np.ndarray:
        # As Meta-World makes its own tasks: draw the positions of object and goal, then reset with these. Its reset
        # places the objects twice, and the first state is right only if both times they stand in the same place. (That
        # of window-close reports the handle of the closed window even so, as Meta-World's own tasks do.)
        self._env.seed(int(seed.generate_state(1)[0]))
        self._env._freeze_rand_vec = False
        self._env.reset_model()
        self._env._freeze_rand_vec = True
        state, _ = self._env.reset()
        # It moves objects without telling MuJoCo, so bring their positions up to date for the first frame. That leaves
        # the physics as it is: the next step begins by computing the same.
        mujoco.mj_kinematics(self.model, self.data)
        mujoco.mj_camlight(self.model, self.data)
        return flatten(state)

    def _step_physics(self, action: np.ndarray) -> Step:
        state, reward, _, _, info = self._env.step(action)
        success = bool(info["success"])
        return flatten(state), reward, success, False, {"success": success}


class GymEnv(CompositedEnv):
    """A registered Gymnasium environment on MuJoCo. Use `make_env`."""

    def _load(self) -> int:
        way_out = "record it, and see import_data.py"
        try:
            self._env: Any = gymnasium.make(gymnasium_specs()[self.task.name], -1, disable_env_checker=True)
        except (gymnasium.error.Error, ImportError) as error:
            cause = " ".join(str(error).split())
            raise UserError(f"{self.task.name} does not start ({cause}); if it is not on MuJoCo, {way_out}") from error
        own: Any = self._env.unwrapped
        space = self._env.action_space
        if not isinstance(getattr(own, "model", None), mujoco.MjModel) or not hasattr(own, "data"):
            raise UserError(f"{self.task.name} has no MuJoCo `model` and `data`; {way_out}")
        if not (isinstance(space, gymnasium.spaces.Box) and space.is_bounded() and len(space.shape) == 1):
            raise UserError(f"{self.task.name} has the actions {space}, which are no bounded vectors; {way_out}")
        # Drawing has data of its own, since rewards may depend on positions that a step leaves out of date.
        self.model, self.data = own.model, mujoco.MjData(own.model)
        self.step_seconds = getattr(own, "dt", self.model.opt.timestep)
        self.action_range = np.stack([space.low, space.high]).astype(float)
        for mocap, _ in scene.mocap_welds(self.model):  # its marker would give the action away
            self.model.geom_group[self.model.geom_bodyid == mocap] = HIDDEN_GROUP
        self.view = self._choose_view(self._own_view(getattr(own, "mujoco_renderer", None)))
        return len(flatten(self._env.reset(seed=0)[0]))

    def _own_view(self, renderer: Any) -> Any:
        """The camera that the environment names, or that follows the agent, or that it sets up; or else its first."""
        settings, number = getattr(renderer, "default_cam_config", None), getattr(renderer, "camera_id", None)
        names = scene.camera_names(self.model)
        if number in range(len(names)):
            return scene.model_camera(self.model, str(number))
        if "track" in names or (names and not settings):
            return scene.model_camera(self.model, "track" if "track" in names else "0")
        return scene.free_camera(self.model, settings or {})

    def _reset_physics(self, seed: np.random.SeedSequence) -> Any:
        state, _ = self._env.reset(seed=int(seed.generate_state(1, np.uint64)[0]))
        if self._env.unwrapped.model is not self.model:
            raise UserError(f"{self.task.name} builds a new model at each reset; record it, and see import_data.py")
        self._update_data()
        return state

    def _step_physics(self, action: np.ndarray) -> Step:
        state, reward, terminated, truncated, info = self._env.step(action.astype(self._env.action_space.dtype))
        self._update_data()
        success = info.get("is_success", info.get("success"))
        return state, reward, bool(terminated), bool(truncated), {} if success is None else {"success": bool(success)}

    def _update_data(self) -> None:
        own = self._env.unwrapped
        for name in ("qpos", "mocap_pos", "mocap_quat"):
            setattr(self.data, name, getattr(own.data, name))
        mujoco.mj_fwdPosition(self.model, self.data)
        if hasattr(own, "_render_callback"):  # in which Gymnasium-Robotics places its goal markers
            with mock.patch.object(own, "data", self.data):
                own._render_callback()

    def close(self) -> None:
        super().close()
        self._env.close()
