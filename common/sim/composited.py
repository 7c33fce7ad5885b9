"""Meta-World and Gymnasium's MuJoCo environments, whose distractor render has a clip in place of sky and floor."""

from __future__ import annotations

import contextlib
import functools
from typing import Any
from unittest import mock

import cv2
import gymnasium
import numpy as np

from common.cli import UserError
from common.sim import scene
from common.sim.assets import UPLOADS
from common.sim.base import OPAQUE, DistractingEnv, Segments, Step, flatten
from common.sim.rendering import MASK, Offscreen, import_simulator, mujoco
from common.sim.user_code import SeededGenerators, blaming
from common.tasks import gymnasium_specs

STOCK_PACKAGES = ("gymnasium.", "gymnasium_robotics.")
DRAWN_GROUPS = 3  # MuJoCo draws the geoms of the groups 0 to 2


class CompositedEnv(DistractingEnv):
    """A drawing in colour and one of segments serve both renders."""

    def _choose_view(self, default: Any) -> Any:
        """The camera of --camera, which may also be a free one: X Y Z or BODY, then DISTANCE AZIMUTH ELEVATION."""
        if len(self.camera) < 2:
            return scene.model_camera(self.model, *self.camera) if self.camera else default
        try:
            pose = dict(zip(("distance", "azimuth", "elevation"), np.asarray_chkfinite(self.camera[-3:], float)))
            if len(self.camera) == 4:
                name = self.camera[0]
                return scene.free_camera(self.model, pose, self.model.body(int(name) if name.isdigit() else name).id)
            x, y, z = np.asarray_chkfinite(self.camera[:-3], float)
        except (ValueError, LookupError):
            raise UserError(
                "--camera takes a name; or six numbers, X Y Z DISTANCE AZIMUTH ELEVATION; or a body to follow and the "
                "last three of them"
            ) from None
        return scene.free_camera(self.model, pose | {"lookat": (x, y, z)})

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
        # Meta-World's meshes have fine cracks. With their back faces drawn too, no background shows through. But a
        # camera inside a wall would then see only that wall.
        if MASK in models and not self._sees_through:
            offscreen.scenes[MASK].flags[mujoco.mjtRndFlag.mjRND_CULL_FACE] = 0
        # OpenGL gives the lowest row first. Meta-World's camera hangs upside down, so its picture is turned too.
        self._flip = int(is_fixed and number >= 0 and self.data.cam_xmat[number, 7] < -0.1)
        planes = np.flatnonzero(self.model.geom_type == mujoco.mjtGeom.mjGEOM_PLANE)
        self._floors = {(scene.GEOM, int(plane)) for plane in planes}
        self._shows_floor = not is_fixed  # only the floor tells how an agent moves that the camera follows
        return offscreen

    def _draw_segments(self) -> Segments:
        segments = super()._draw_segments()
        flipped = {name: np.flip(getattr(segments, name), self._flip) for name in ("front", "solid", "masked")}
        return segments._replace(**flipped)

    def body_mask(self, names: tuple[str, ...]) -> np.ndarray:
        """The visible pixels of these bodies in the current state, bool (H, W); needs `masks`."""
        segments = self._offscreen.thread.call(self._draw_segments)
        return np.isin(segments.bodies, [self.model.body(name).id for name in names])[segments.masked]

    def _before_clip(self, color: np.ndarray, segments: np.ndarray, is_floor: np.ndarray) -> np.ndarray:
        """A frame with the clip in place of sky and floor. segments: (H, W); is_floor: uint8 (segments,)."""
        is_scene = 1 - is_floor
        is_scene[0] = 0
        picture = cv2.copyTo(color, is_scene.take(segments), self._player.frame.copy())
        if self._shows_floor:
            floor = cv2.addWeighted(color, self.task.floor_alpha, picture, 1 - self.task.floor_alpha, 0)
            cv2.copyTo(floor, is_floor.take(segments), picture)
        return picture

    def _distract(self, color: np.ndarray, segments: Segments) -> np.ndarray:
        is_floor = np.array([each in self._floors for each in segments.objects], np.uint8)
        if not segments.veils:
            return self._before_clip(color, segments.front, is_floor)
        # A veil lets its share of the clip through. A translucent floor with nothing below it stays a floor.
        is_bare_floor = (is_floor[segments.front] > 0) & (segments.solid == 0)
        opacities = np.array([segments.veils.get(segment, 0) for segment in range(len(is_floor))])
        behind = cv2.flip(self._offscreen.draw("color", without=segments.veils), self._flip)
        change = self._before_clip(behind, segments.solid, is_floor).astype(float) - behind
        picture = (color + (1 - opacities[segments.front, None]) * change).round().clip(0, 255).astype(np.uint8)
        return np.where(is_bare_floor[..., None], self._before_clip(color, segments.front, is_floor), picture)

    def _draw(self) -> dict[str, np.ndarray]:
        color = cv2.flip(self._offscreen.draw("color"), self._flip)
        if MASK in self._offscreen.models:
            segments = self._draw_segments()
        result: dict[str, np.ndarray] = {}
        for render in self.renders:
            result[f"{render}/observation"] = self._distract(color, segments) if render == "distractor" else color
            if self.masks:
                result |= {f"{render}/{name}": mask for name, mask in self._masks(segments).items()}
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


def nested_envs(env: Any) -> list[Any]:
    """An environment, and those that it holds as attributes, as a maze holds its ant; the outermost first."""
    envs = [env.unwrapped]
    for outer in envs:
        held = (each.unwrapped for each in vars(outer).values() if isinstance(each, gymnasium.Env))
        envs += [each for each in held if each not in envs]
    return envs


class GymEnv(CompositedEnv):
    """A registered Gymnasium environment on MuJoCo. Use `make_env`."""

    _changing_assets = tuple(UPLOADS)

    def _load(self) -> int:
        way_out, spec = "record it, and see import_data.py", gymnasium_specs()[self.task.name]
        # A user's code may pass its seed to a generator that takes only 32 bits.
        is_stock = str(spec.entry_point).startswith(STOCK_PACKAGES) and not spec.additional_wrappers
        self._seed_type = np.uint64 if is_stock or self.version == 1 else np.uint32
        with blaming(f"{self.task.name} does not start"), self._seeded_generators(0):
            try:
                self._env: Any = gymnasium.make(spec, -1, disable_env_checker=True)
            except (gymnasium.error.Error, ImportError) as error:
                cause = f"{self.task.name} does not start ({' '.join(str(error).split())})"
                raise UserError(f"{cause}; if it is not on MuJoCo, {way_out}") from error
        envs, space = nested_envs(self._env), self._env.action_space
        simulated = [env for env in envs if isinstance(getattr(env, "model", None), mujoco.MjModel)]
        self._simulated: Any = next((env for env in simulated if hasattr(env, "data")), None)
        if self._simulated is None:
            raise UserError(f"{self.task.name} has no MuJoCo `model` and `data`; {way_out}")
        if not (isinstance(space, gymnasium.spaces.Box) and space.is_bounded() and len(space.shape) == 1):
            raise UserError(f"{self.task.name} has the actions {space}, which are no bounded vectors; {way_out}")
        # Drawing has data of its own, since rewards may depend on positions that a step leaves out of date.
        self.model = self._simulated.model
        self.data = mujoco.MjData(self.model)
        envs = [env for env in envs if getattr(env, "model", self.model) is self.model]
        self.step_seconds = next((env.dt for env in envs if hasattr(env, "dt")), self.model.opt.timestep)
        self.action_range = np.stack([space.low, space.high]).astype(float)
        is_agent = scene.agent_bodies(self.model, self.agent)
        is_marker = ~is_agent & ~scene.physical_bodies(self.model)
        for mocap, _ in scene.mocap_welds(self.model, self.version > 1):  # its marker would give the action away
            geoms = (self.model.geom_bodyid == mocap) & is_marker[mocap] & (self.model.geom_group < DRAWN_GROUPS)
            self.hidden_bodies += [mocap] * bool((self.model.geom_rgba[geoms, 3] >= OPAQUE).any())
            self.model.geom_group[geoms] = DRAWN_GROUPS
        self.view = self._choose_view(self._own_view(envs if self.version > 1 else envs[:1], is_agent))
        with blaming(f"{self.task.name}: reset fails"), self._seeded_generators(0):
            return len(flatten(self._env.reset(seed=0)[0]))

    def _seeded_generators(self, seed: int) -> contextlib.AbstractContextManager[None]:
        return SeededGenerators(seed) if self.version > 1 else contextlib.nullcontext()

    def _own_view(self, envs: list[Any], is_agent: np.ndarray) -> Any:
        """The camera that the environment names, or that follows the agent, or that it sets up; or else its first."""
        renderer = next(filter(None, (getattr(env, "mujoco_renderer", None) for env in envs)), None)
        settings, names = getattr(renderer, "default_cam_config", None) or {}, scene.camera_names(self.model)
        named, following, tracked_body = [getattr(renderer, "camera_id", None)], [*{"track"} & {*names}], 0
        if self.version > 1:
            named.append(settings.get("fixedcamid"))
            following += scene.following_cameras(self.model, is_agent)
            tracked_body = settings.get("trackbodyid", 0)
        cameras = [str(number) for number in named if number in range(len(names))] + following
        cameras += [] if settings else names
        return (
            scene.model_camera(self.model, cameras[0])
            if cameras
            else scene.free_camera(self.model, settings, tracked_body)
        )

    def _make_offscreen(self) -> Offscreen:
        self._update_data()
        return super()._make_offscreen()

    def _reset_physics(self, seed: np.random.SeedSequence) -> Any:
        own_seed = int(seed.generate_state(1, self._seed_type)[0])
        self._generators = self._seeded_generators(int(seed.spawn(1)[0].generate_state(1)[0]))
        with blaming(f"{self.task.name}: reset fails"), self._generators:
            state, _ = self._env.reset(seed=own_seed)
        if self._simulated.model is not self.model:
            raise UserError(f"{self.task.name} builds a new model at each reset; record it, and see import_data.py")
        return state

    def _step_physics(self, action: np.ndarray) -> Step:
        with blaming(f"{self.task.name}: step fails"), self._generators:
            state, reward, terminated, truncated, info = self._env.step(action.astype(self._env.action_space.dtype))
            reward = float(np.squeeze(reward))
        success = info.get("is_success", info.get("success"))
        return state, reward, bool(terminated), bool(truncated), {} if success is None else {"success": bool(success)}

    def _render(self) -> dict[str, np.ndarray]:
        self._update_data()
        return super()._render()

    def _update_data(self) -> None:
        own = self._simulated
        for name in ("qpos", "mocap_pos", "mocap_quat"):
            setattr(self.data, name, getattr(own.data, name))
        mujoco.mj_fwdPosition(self.model, self.data)
        if hasattr(own, "_render_callback"):  # in which Gymnasium-Robotics places its goal markers
            with mock.patch.object(own, "data", self.data):
                own._render_callback()

    def close(self) -> None:
        super().close()
        self._env.close()
