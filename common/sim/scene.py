"""What a MuJoCo model shows: which of its bodies are the agent, and through which camera."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np

from common.cli import UserError
from common.sim.rendering import mujoco

TRANSMISSION = mujoco.mjtTrn
WRAP = mujoco.mjtWrap
CAMERA_MODE = mujoco.mjtCamLight
GEOM, SITE, SKIN, FLEX, TENDON = (
    getattr(mujoco.mjtObj, f"mjOBJ_{name}").value for name in ("GEOM", "SITE", "SKIN", "FLEX", "TENDON")
)


def body_names(model: Any, bodies: np.ndarray) -> str:
    """The names of the outermost of these bodies, bool (bodies,)."""
    roots = np.flatnonzero(bodies & ~bodies[model.body_parentid])
    return ", ".join(model.body(body).name or f"body {body}" for body in roots) or "none"


def mocap_welds(model: Any, with_sites: bool = True) -> list[list[int]]:
    """The pairs of a mocap body and the body that it drags along. with_sites: also of welds that name two sites."""
    is_weld, ends = model.eq_type == mujoco.mjtEq.mjEQ_WELD, np.stack([model.eq_obj1id, model.eq_obj2id], axis=1)
    pairs = ends[is_weld & (model.eq_objtype == mujoco.mjtObj.mjOBJ_BODY)].tolist()
    if with_sites:
        pairs += model.site_bodyid[ends[is_weld & (model.eq_objtype == SITE)]].tolist()
    return [pair for both in pairs for pair in (both, both[::-1]) if model.body_mocapid[pair[0]] >= 0]


def tendon_bodies(model: Any, tendon: int) -> list[int]:
    """The bodies of a tendon's joints or sites."""
    owners = {WRAP.mjWRAP_JOINT.value: model.jnt_bodyid, WRAP.mjWRAP_SITE.value: model.site_bodyid}
    path = slice(model.tendon_adr[tendon], model.tendon_adr[tendon] + model.tendon_num[tendon])
    return [owners[kind][each] for kind, each in zip(model.wrap_type[path], model.wrap_objid[path]) if kind in owners]


def flex_bodies(model: Any, flex: int) -> list[int]:
    """The bodies of a flex's vertices, or of the nodes between which they are interpolated."""
    vertices = model.flex_vertbodyid[model.flex_vertadr[flex] :][: model.flex_vertnum[flex]]
    return [*vertices[vertices >= 0], *model.flex_nodebodyid[model.flex_nodeadr[flex] :][: model.flex_nodenum[flex]]]


def actuated_bodies(model: Any, kind: int, targets: np.ndarray) -> list[int]:
    """The bodies on which an actuator with this transmission acts. Some may be fixed, as a cable's anchor is."""
    if kind == TRANSMISSION.mjTRN_TENDON:
        return tendon_bodies(model, targets[0])
    if kind in (TRANSMISSION.mjTRN_JOINT, TRANSMISSION.mjTRN_JOINTINPARENT):
        return [model.jnt_bodyid[targets[0]]]
    if kind == TRANSMISSION.mjTRN_SLIDERCRANK:
        return list(model.site_bodyid[targets])
    return [targets[0] if kind == TRANSMISSION.mjTRN_BODY else model.site_bodyid[targets[0]]]


def is_movable(model: Any) -> np.ndarray:
    """bool (bodies,): those that a joint or a mocap body moves. Many have neither of their own, only their parent."""
    return (model.body_weldid != 0) | (model.body_mocapid[model.body_rootid] >= 0)


def can_touch(model: Any) -> np.ndarray:
    """bool (bodies,): those in a tree that collides with anything. The others may only mark a goal or a command."""
    colliding = model.geom_bodyid[(model.geom_contype | model.geom_conaffinity) != 0]
    return np.isin(model.body_rootid, model.body_rootid[colliding])


def physical_bodies(model: Any) -> np.ndarray:
    """bool (bodies,): the movable ones, except mocap bodies that are only markers."""
    return (model.body_weldid != 0) | (is_movable(model) & can_touch(model))


def agent_bodies(model: Any, names: Sequence[str] = ()) -> np.ndarray:
    """bool (bodies,): the named bodies with all that they carry; or else the trees that actuators and mocap move."""
    known = [model.body(body).name for body in range(model.nbody)]
    choices = ", ".join(filter(None, known[1:]))
    if unknown := {*names} - {*known[1:]}:
        raise UserError(f"--agent {min(unknown)}: the task's bodies are {choices}")
    driven = [
        body for each in zip(model.actuator_trntype, model.actuator_trnid) for body in actuated_bodies(model, *each)
    ]
    driven += [body for pair in mocap_welds(model) for body in pair]
    driven = driven or [*np.flatnonzero(model.body_mocapid >= 0)]
    roots = model.body_rootid[np.intersect1d(driven, np.flatnonzero(physical_bodies(model))).astype(int)]
    is_agent = np.isin(known, names) if names else np.isin(np.arange(model.nbody), roots)
    is_agent[0] = False
    for body in range(1, model.nbody):  # parents come first
        is_agent[body] |= is_agent[model.body_parentid[body]]
    if not is_agent.any():
        raise UserError(f"no actuator moves a body; name the agent's with --agent, of {choices}")
    return is_agent


def owners(model: Any, is_agent: np.ndarray, is_object: np.ndarray) -> dict[int, np.ndarray]:
    """For each kind of thing that MuJoCo draws, the body to which each one belongs.

    A flex or a tendon spans several bodies, and belongs to an object if it has one, or else to the agent. Sites on the
    agent, such as the colored balls in a robot's fingers, hide pixels of its geoms, so they count too.
    """

    def owner(bodies: list[int]) -> int:
        return max(bodies, key=lambda body: (is_object[body], is_agent[body]))

    return {
        GEOM: model.geom_bodyid,
        SITE: model.site_bodyid,
        SKIN: model.skin_bonebodyid[model.skin_boneadr],
        FLEX: np.array([owner(flex_bodies(model, flex)) for flex in range(model.nflex)]),
        TENDON: np.array([owner(tendon_bodies(model, tendon)) for tendon in range(model.ntendon)]),
    }


def camera_names(model: Any) -> list[str]:
    return [model.camera(number).name or str(number) for number in range(model.ncam)]


def model_camera(model: Any, name: str) -> Any:
    """The MjvCamera of a model's camera, by its name or number."""
    names = camera_names(model)
    numbers = {key: number for number, own in enumerate(names) for key in (str(number), own)}
    if name not in numbers:
        raise UserError(f"--camera {name}: the task's cameras are {', '.join(names) or 'none'}; see docs/tasks.md")
    view = mujoco.MjvCamera()
    view.type, view.fixedcamid = mujoco.mjtCamera.mjCAMERA_FIXED, numbers[name]
    return view


def following_cameras(model: Any, is_agent: np.ndarray) -> list[str]:
    """The names of the cameras that move along with the agent, and then of those that turn toward it."""
    moves = np.isin(model.cam_mode, [CAMERA_MODE.mjCAMLIGHT_TRACK.value, CAMERA_MODE.mjCAMLIGHT_TRACKCOM.value])
    turns = model.cam_mode >= CAMERA_MODE.mjCAMLIGHT_TARGETBODY.value
    groups = moves & is_agent[model.cam_bodyid], turns & is_agent[model.cam_targetbodyid]
    return [camera_names(model)[number] for group in groups for number in np.flatnonzero(group)]


def free_camera(model: Any, settings: Mapping[str, Any], tracked_body: int = 0) -> Any:
    """The MjvCamera with which Gymnasium shows a model, given some of lookat, distance, azimuth and elevation."""
    data, view = mujoco.MjData(model), mujoco.MjvCamera()
    mujoco.mj_kinematics(model, data)
    view.lookat, view.distance = np.median(data.geom_xpos, axis=0), model.stat.extent
    for name in settings.keys() & {"lookat", "distance", "azimuth", "elevation"}:
        setattr(view, name, settings[name])
    if tracked_body > 0:
        view.type, view.trackbodyid = mujoco.mjtCamera.mjCAMERA_TRACKING, tracked_body
    return view


def is_fixed(model: Any, view: Any) -> bool:
    """Whether a camera stands still in the world."""
    number = view.fixedcamid
    if number < 0:
        return view.trackbodyid < 0
    return model.cam_mode[number] == CAMERA_MODE.mjCAMLIGHT_FIXED and not is_movable(model)[model.cam_bodyid[number]]


def describe_camera(model: Any, view: Any) -> str:
    """A camera as --camera takes it, and the model's others."""
    names = camera_names(model)
    pose = [f"{number:.3g}" for number in (*view.lookat, view.distance, view.azimuth, view.elevation)]
    if view.trackbodyid >= 0:
        pose[:3] = [model.body(view.trackbodyid).name or str(view.trackbodyid)]
    chosen = names.pop(view.fixedcamid) if view.fixedcamid >= 0 else " ".join(pose)
    return chosen + (f" (others: {', '.join(names)})" if names else "")
