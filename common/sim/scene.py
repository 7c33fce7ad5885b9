"""What a MuJoCo model shows: which of its bodies are the agent, and through which camera."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np

from common.cli import UserError
from common.sim.rendering import mujoco

TRANSMISSION = mujoco.mjtTrn


def body_names(model: Any, bodies: np.ndarray) -> str:
    """The names of the outermost of these bodies, bool (bodies,)."""
    roots = np.flatnonzero(bodies & ~bodies[model.body_parentid])
    return ", ".join(model.body(body).name or f"body {body}" for body in roots) or "none"


def mocap_welds(model: Any) -> list[list[int]]:
    """The pairs of a mocap body and the body that it drags along."""
    is_weld = (model.eq_type == mujoco.mjtEq.mjEQ_WELD) & (model.eq_objtype == mujoco.mjtObj.mjOBJ_BODY)
    pairs = np.stack([model.eq_obj1id, model.eq_obj2id], axis=1)[is_weld].tolist()
    return [pair for both in pairs for pair in (both, both[::-1]) if model.body_mocapid[pair[0]] >= 0]


def actuated_body(model: Any, kind: int, target: int) -> int:
    """A body that an actuator with this transmission moves."""
    if kind == TRANSMISSION.mjTRN_TENDON:
        first = model.tendon_adr[target]
        owners = model.jnt_bodyid if model.wrap_type[first] == mujoco.mjtWrap.mjWRAP_JOINT else model.site_bodyid
        return owners[model.wrap_objid[first]]
    if kind in (TRANSMISSION.mjTRN_JOINT, TRANSMISSION.mjTRN_JOINTINPARENT):
        return model.jnt_bodyid[target]
    return target if kind == TRANSMISSION.mjTRN_BODY else model.site_bodyid[target]


def agent_bodies(model: Any, names: Sequence[str] = ()) -> np.ndarray:
    """bool (bodies,): the named bodies with all that they carry; or else the trees that actuators and mocap move."""
    known = [model.body(body).name for body in range(model.nbody)]
    choices = ", ".join(filter(None, known[1:]))
    if unknown := {*names} - {*known[1:]}:
        raise UserError(f"--agent {min(unknown)}: the task's bodies are {choices}")
    driven = [actuated_body(model, *each) for each in zip(model.actuator_trntype, model.actuator_trnid[:, 0])]
    driven += [body for _, body in mocap_welds(model)]
    is_agent = np.isin(known, names) if names else np.isin(np.arange(model.nbody), model.body_rootid[driven])
    is_agent[0] = False
    for body in range(1, model.nbody):  # parents come first
        is_agent[body] |= is_agent[model.body_parentid[body]]
    if not is_agent.any():
        raise UserError(f"no actuator moves a body; name the agent's with --agent, of {choices}")
    return is_agent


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


def free_camera(model: Any, settings: Mapping[str, Any]) -> Any:
    """The MjvCamera with which Gymnasium shows a model, given some of lookat, distance, azimuth and elevation."""
    data, view = mujoco.MjData(model), mujoco.MjvCamera()
    mujoco.mj_kinematics(model, data)
    view.lookat, view.distance = np.median(data.geom_xpos, axis=0), model.stat.extent
    for name in settings.keys() & {"lookat", "distance", "azimuth", "elevation"}:
        setattr(view, name, settings[name])
    return view


def is_fixed(model: Any, view: Any) -> bool:
    """Whether a camera stands still in the world."""
    number = view.fixedcamid
    if number < 0:
        return True
    return (
        model.cam_mode[number] == mujoco.mjtCamLight.mjCAMLIGHT_FIXED
        and not model.body_weldid[model.cam_bodyid[number]]
    )


def describe_camera(model: Any, view: Any) -> str:
    """A camera as --camera takes it, and the model's others."""
    names, pose = camera_names(model), (*view.lookat, view.distance, view.azimuth, view.elevation)
    chosen = names.pop(view.fixedcamid) if view.fixedcamid >= 0 else " ".join(f"{number:.3g}" for number in pose)
    return chosen + (f" (others: {', '.join(names)})" if names else "")
