"""Simulators: physics untouched, every random number from the seed, pictures, masks and experts as they should be."""

from __future__ import annotations

import contextlib
import functools
import hashlib
import http.server
import os
import pickle
import shutil
import subprocess
import sys
import threading
import zipfile
from collections.abc import Callable, Iterator
from pathlib import Path
from unittest import mock

os.environ.setdefault("MUJOCO_GL", "egl")  # for Meta-World's own renderer, before mujoco is imported

import gymnasium
import mujoco
import numpy as np
import pooch
import pytest
import torch
from checkout import ROOT, SHARED, first_existing
from PIL import Image
from torch import nn

from common.cli import UserError
from common.sim import distractors, experts
from common.sim.distractors import BackgroundPlayer, CameraWalk, Clip, DistractorConfig, load_clips
from common.sim.envs import make_env
from common.sim.experts import LAOM_FILES, load_expert
from common.tasks import TASKS

DCS = [name for name, task in TASKS.items() if task.suite == "dcs"]
DMW = [name for name, task in TASKS.items() if task.suite == "dmw"]
OF_PAPER = [name for name in DMW if TASKS[name].expert_score]


def fast_env(name: str = "cheetah-run", **options) -> gymnasium.Env:
    """In the fast quality, in front of a synthetic clip."""
    defaults = {"quality": "fast", "distractors": DistractorConfig("synthetic", num_videos=1)}
    return make_env(name, **(defaults | options))


def rollout(env: gymnasium.Env, seed: int, steps: int = 4) -> list[dict[str, np.ndarray]]:
    """Observations and rewards of an episode under random actions that depend on the seed alone."""
    rng = np.random.default_rng(seed)
    result = [env.reset(seed=seed)[0]]
    for _ in range(steps):
        observation, reward, *_ = env.step(rng.uniform(-1, 1, env.action_space.shape).astype(np.float32))
        result.append(observation | {"reward": reward})
    return result


def assert_same(one: list[dict], other: list[dict], *keys: str) -> None:
    for a, b in zip(one, other, strict=True):
        for key in keys or a:
            if key in a:
                assert np.array_equal(a[key], b[key]), key


def drawing(env: gymnasium.Env, is_on: bool):
    """Turns rendering off for frames that nobody looks at: in full quality each takes a tenth of a second or more."""
    return mock.patch.object(env, "_render", env._render if is_on else dict)


def write_clip(folder: Path, *pictures: np.ndarray | int) -> None:
    """A folder of images; a number is a gray one."""
    folder.mkdir(parents=True)
    for number, picture in enumerate(pictures):
        pixels = np.full((40, 60, 3), picture, np.uint8) if isinstance(picture, int) else picture
        Image.fromarray(pixels).save(folder / f"{number}.png")


# --- environments ---


@pytest.mark.slow
@pytest.mark.parametrize("name", ["humanoid-walk", "push"])
def test_same_seed_same_pixels_and_the_mask_is_the_agent(name):
    env = fast_env(name)
    expected, different = rollout(env, 5), rollout(env, 6)
    assert expected[0] in env.observation_space
    for key in ("state", "clean/observation", "distractor/observation"):
        assert not np.array_equal(different[-1][key], expected[-1][key])
    assert_same(rollout(env, 5), expected)  # after other episodes in the same object

    # Where the picture changes when the agent becomes invisible, there is the mask.
    if TASKS[name].suite == "dcs":
        for model in env._offscreen.models.values():
            model.mat_rgba[np.unique(model.geom_matid[model.geom_bodyid != 0]), 3] = 0
    else:
        model, robot = env.model, {env.model.body("base").id}
        robot |= {body for body in range(model.nbody) if model.body_rootid[body] in robot}
        assert {"hand", "rightclaw", "leftpad"} <= {model.body(body).name for body in robot}
        model.geom_rgba[np.isin(model.geom_bodyid, list(robot)), 3] = 0
        model.site_rgba[np.isin(model.site_bodyid, list(robot)), 3] = 0
    invisible = env._render()
    for render in ("clean", "distractor"):
        changed = (expected[-1][f"{render}/observation"] != invisible[f"{render}/observation"]).any(2)
        mask = expected[-1][f"{render}/mask"]
        assert mask[changed].all() and not invisible[f"{render}/mask"].any()
        assert changed[mask].mean() > 0.97  # behind a pixel of the agent may be its colour


@pytest.mark.slow
@pytest.mark.parametrize("name", ["push", "hammer"])
def test_the_object_mask_is_what_joints_move_beside_the_robots(name):
    env = fast_env(name)
    observation, _ = env.reset(seed=0)
    geoms, sites = env.data.geom_xpos.copy(), env.data.site_xpos.copy()
    env.data.qpos[9:] += 0.1  # the first nine are the robot's
    mujoco.mj_kinematics(env.model, env.data)
    env.model.geom_group[(env.data.geom_xpos != geoms).any(1)] = 5  # which is not drawn
    env.model.site_group[(env.data.site_xpos != sites).any(1)] = 5
    without = env._render()
    for render in ("clean", "distractor"):
        changed = (observation[f"{render}/observation"] != without[f"{render}/observation"]).any(2)
        mask = observation[f"{render}/object"]
        assert mask[changed].all() and not without[f"{render}/object"].any()
        assert changed[mask].mean() > 0.9 and not (mask & observation[f"{render}/mask"]).any()


@pytest.mark.slow
@pytest.mark.parametrize("name", ["cheetah-run", "humanoid-walk"])
def test_physics_and_clean_render_are_those_of_the_control_suite(name):
    from dm_control import suite

    env = make_env(name, renders=("clean",))
    observation, _ = env.reset(seed=7)
    physics_seed = np.random.SeedSequence(7).spawn(4)[0]
    random = np.random.RandomState(np.random.MT19937(physics_seed))
    reference = suite.load(*name.split("-"), task_kwargs={"random": random})
    time_step, rng = reference.reset(), np.random.default_rng(0)
    for step in range(20):
        ordered = [np.ravel(time_step.observation[key]) for key in sorted(time_step.observation)]
        assert np.array_equal(observation["state"], np.concatenate(ordered).astype(np.float32))
        action = rng.uniform(-2, 2, env.action_space.shape)
        time_step = reference.step(np.clip(action, -1, 1))
        with drawing(env, step == 19):
            observation, reward, *_ = env.step(action)
        assert reward == time_step.reward

    with mujoco.Renderer(env.model, 64, 64) as renderer:
        renderer.update_scene(env.data, 0)
        assert np.array_equal(renderer.render(), observation["clean/observation"])
        renderer.enable_segmentation_rendering()
        geoms, kinds = np.moveaxis(renderer.render(), 2, 0)
    is_geom = kinds == mujoco.mjtObj.mjOBJ_GEOM
    assert np.array_equal(is_geom & (env.model.geom_bodyid[geoms] != 0), observation["clean/mask"])


@pytest.mark.parametrize("name", ["push", "window-close"])
@pytest.mark.slow
def test_physics_and_clean_render_are_meta_worlds(name):
    """Beside its own environment, with the objects and the goal in the same place."""
    from metaworld.env_dict import ALL_V3_ENVIRONMENTS
    from metaworld.types import Task

    env = make_env(name, renders=("clean",))
    with drawing(env, False):
        env.reset(seed=1)
        observation, _ = env.reset(seed=2)
    kind = ALL_V3_ENVIRONMENTS[f"{name}-v3"]
    reference = kind(render_mode="rgb_array", camera_name="corner", width=128, height=128)
    positions = {"env_cls": kind, "rand_vec": env._env._last_rand_vec, "partially_observable": False}
    reference.set_task(Task(env_name=f"{name}-v3", data=pickle.dumps(positions)))
    expected, _ = reference.reset()
    rng = np.random.default_rng(0)
    for step in range(12):
        assert np.array_equal(observation["state"], expected.astype(np.float32))
        action = rng.uniform(-2, 2, 4)
        expected, expected_reward, _, _, info = reference.step(np.clip(action, -1, 1))
        with drawing(env, step == 11):
            observation, reward, terminated, *_ = env.step(action)
        assert reward == expected_reward and terminated == bool(info["success"])
    assert np.allclose(observation["state"][36:], reference._target_pos, atol=1e-6)  # the state tells the goal
    assert np.array_equal(observation["clean/observation"], reference.render()[::-1, ::-1])  # the right way up
    reference.close()


@pytest.mark.parametrize("name", ["pick-place", "stick-push"])
def test_a_grip_is_what_meta_world_takes_for_one(name):
    env, expert = make_env(name, renders=(), max_steps=70), load_expert(name, "scripted")
    observation, grips = env.reset(seed=0)[0], []
    for _ in range(70):
        observation = env.step(expert(observation["state"]))[0]
        grips.append(env._env.touching_main_object)
        assert grips[-1] == type(env._env).touching_object(env._env, env._env._get_id_main_object())
    assert any(grips) and not all(grips)


def test_first_frame_shows_the_objects_where_they_are():
    """Meta-World opens the window at the end of its reset without telling MuJoCo."""
    env = fast_env("window-close", renders=("clean",), masks=False)
    first = [env.reset(seed=seed)[0]["clean/observation"] for seed in (0, 1)]
    mujoco.mj_forward(env.model, env.data)
    assert np.array_equal(env._render()["clean/observation"], first[1])
    assert (first[0] != first[1]).any(2).sum() > 50  # the window stands elsewhere


@pytest.mark.slow
@pytest.mark.parametrize("name", ["hopper-hop", "pick-place"])
def test_rendering_does_not_touch_the_physics(name):
    assert_same(rollout(fast_env(name, renders=()), 1, 30), rollout(fast_env(name), 1, 30))


def test_switching_one_distractor_off_leaves_the_others():
    both = rollout(fast_env(), 3)
    fixed = rollout(fast_env(distractors=DistractorConfig("synthetic", num_videos=1, camera_scale=0)), 3)
    none = rollout(fast_env(renders=("clean",)), 3)
    for other in (fixed, none):
        assert_same(both, other, "state", "clean/observation", "clean/mask")
    for a, b in zip(both, fixed):
        assert not np.array_equal(a["distractor/mask"], a["clean/mask"])
        assert np.array_equal(b["distractor/mask"], b["clean/mask"])
        agent = [x["distractor/observation"][x["distractor/mask"]].mean(0) for x in (a, b)]
        assert np.allclose(*agent, atol=25)  # the same colours


def test_background_is_the_clip_upright_and_not_mirrored(tmp_path):
    picture = np.zeros((64, 64, 3), np.uint8)
    picture[:32, :32], picture[:32, 32:] = (250, 0, 0), (0, 250, 0)
    picture[32:, :32], picture[32:, 32:] = (0, 0, 250), (250, 250, 0)
    for name in ("a", "b"):
        write_clip(tmp_path / name, picture)
    config = DistractorConfig(str(tmp_path), camera_scale=0, color_scale=0)
    for name, row in (("cheetah-run", 61), ("humanoid-walk", 44)):  # the cameras look along y, and along x and down
        env = fast_env(name, renders=("distractor",), distractors=config)
        frame = env.reset(seed=0)[0]["distractor/observation"].astype(int)
        if name == "cheetah-run":
            assert frame[2, 2].argmax() == 0 and frame[2, 61].argmax() == 1
        left, right = frame[row, 2], frame[row, 61]  # a see-through floor may lie over them
        assert left[2] > left[0] + 30 and right[0] > left[0] + 30 and right[1] > left[1] + 30


@pytest.mark.parametrize("name", ["cheetah-run", "humanoid-walk"])
def test_the_skybox_faces_that_are_not_written_are_out_of_view(name):
    config = DistractorConfig("synthetic", num_videos=1, camera_scale=0.7)
    with contextlib.closing(fast_env(name, renders=("distractor",), distractors=config, image_size=32)) as env:
        frames = [env.reset(seed=seed)[0] for seed in range(40)]
        env._faces_in_view = lambda: range(6)
        assert_same(frames, [env.reset(seed=seed)[0] for seed in range(40)])


@pytest.mark.slow
def test_opengl_that_cannot_start_is_one_line_and_its_end_is_quiet():
    code = "from common.sim.envs import make_env; make_env('cheetah-run', renders=('clean',)).reset(seed=0)"
    for device, message in (("99", "OpenGL cannot start for rendering with MUJOCO_GL=egl"), (None, "")):
        variables = {name: value for name, value in os.environ.items() if name != "MUJOCO_GL"} | {"PYTHONPATH": "."}
        variables |= {"MUJOCO_EGL_DEVICE_ID": device} if device else {}
        result = subprocess.run([sys.executable, "-c", code], cwd=ROOT, env=variables, capture_output=True, text=True)
        assert len(result.stderr.splitlines()) == bool(message) and message in result.stderr, result.stderr


# --- distractors ---


def names(config: DistractorConfig, env: str = "reach", split: str = "train") -> list[str]:
    return [clip.name for clip in load_clips(config, TASKS[env], split, 64)]


@pytest.fixture
def server(tmp_path, monkeypatch) -> Iterator[tuple[str, Path]]:
    """A web server and the folder that it serves."""
    (tmp_path / "web").mkdir()
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=tmp_path / "web")
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as httpd:
        threading.Thread(target=httpd.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{httpd.server_port}/", tmp_path / "web"
        httpd.shutdown()


def test_a_damaged_expert_is_named(tmp_path):
    (tmp_path / "cheetah-run.safetensors").write_bytes(b"cut")
    with pytest.raises(UserError, match=r"cheetah-run\.safetensors is damaged"):
        load_expert("cheetah-run", "student", tmp_path)


def test_davis_is_downloaded_whole_and_its_lists_decide(tmp_path, server, monkeypatch):
    url, web = server
    clips = {"train": ["f", "b", "a", "d", "c", "e"], "val": ["v2", "v1"]}
    for split, listed in clips.items():
        (tmp_path / "DAVIS/ImageSets/2017").mkdir(parents=True, exist_ok=True)
        (tmp_path / f"DAVIS/ImageSets/2017/{split}.txt").write_text("\n".join(listed))
        for name in listed:
            write_clip(tmp_path / "DAVIS/JPEGImages/480p" / name, 10, 20)
    monkeypatch.setattr(distractors, "DAVIS_URL", f"{url}davis.zip")
    config = DistractorConfig(davis_dir=tmp_path / "data" / "DAVIS")
    with pytest.raises(UserError, match=r"download failed.*--backgrounds synthetic"):
        names(config)
    archive = shutil.make_archive(str(web / "davis"), "zip", tmp_path, "DAVIS")
    content = Path(archive).read_bytes()
    monkeypatch.setattr(distractors, "DAVIS_SHA256", hashlib.sha256(content).hexdigest())
    for other in (content[: len(content) // 2], content + b"\0"):  # the second is a sound archive too
        Path(archive).write_bytes(other)
        with pytest.raises(UserError, match=r"download failed.*SHA-256"):
            names(config)
    assert [path.name for path in (tmp_path / "data").iterdir()] == [".DAVIS.lock"]
    Path(archive).write_bytes(content)
    assert names(config, "cheetah-run") == ["a", "b", "c", "d"]  # the Control Suite's four
    assert names(config) == ["a", "b", "c", "d", "e", "f"] and names(config, split="test") == ["v1", "v2"]
    distractors.download_davis(config.davis_dir)  # as a job does that has lost the race, where there are no locks
    assert {path.name for path in (tmp_path / "data").iterdir()} == {".DAVIS.lock", "DAVIS"}

    shutil.rmtree(config.davis_dir / "JPEGImages/480p/e")
    load_clips.cache_clear()
    with pytest.raises(UserError, match="480p/e is missing"):
        names(config)


def test_own_clips_are_split_cropped_and_mirrored_for_the_skybox(tmp_path):
    config = DistractorConfig(backgrounds=str(tmp_path / "own"))
    with pytest.raises(UserError, match="neither davis nor synthetic nor a folder with at least two clips"):
        names(config)
    picture = np.zeros((40, 80, 3), np.uint8)
    picture[:, :20], picture[:, 60:] = 255, 255  # outside the centre square
    picture[:, 20:40, 0] = 200  # its left half is red
    for name in ("clip1", "clip10", "clip2"):
        write_clip(tmp_path / "own" / name, picture)
    assert names(config) == ["clip1", "clip2"] and names(config, split="test") == ["clip10"]
    plain, face = (load_clips(config, TASKS[env], "train", 64)[0].frames for env in ("reach", "cheetah-run"))
    assert plain.shape == (1, 64, 64, 3) and face.shape == (1, 160, 160, 3)
    assert plain[0, 32, 10].tolist() == [200, 0, 0] and plain[0, 32, 50].tolist() == [0, 0, 0]
    assert face[0, 80, 120].tolist() == [200, 0, 0] and face[0, 80, 20].tolist() == [0, 0, 0]
    with pytest.raises(UserError, match="has 1 clips for the test split; lower --num-videos"):
        names(DistractorConfig(str(tmp_path / "own"), num_videos=2), split="test")


@pytest.mark.parametrize("level", [1, 255])
def test_a_folder_of_masks_is_no_background(tmp_path, level):
    write_clip(tmp_path / "bike", np.full((8, 8, 3), 255, np.uint8))
    (tmp_path / "bike_mask").mkdir()
    for number in range(2):  # the first mask is empty
        Image.fromarray(np.eye(8, dtype=np.uint8) * level * number).save(tmp_path / "bike_mask" / f"{number}.png")
    with pytest.raises(UserError, match="bike_mask holds black-and-white masks"):
        names(DistractorConfig(backgrounds=str(tmp_path)))


def test_synthetic_clips_move_and_differ():
    clips = [distractors.synthetic_clip(split, index, 48, 12) for split in ("train", "test") for index in range(2)]
    for i, one in enumerate(clips):
        assert one.std() > 15 and abs(one[1:].astype(int) - one[:-1]).mean() > 2
        assert all(abs(one.astype(int) - other).mean() > 20 for other in clips[i + 1 :])
    assert np.array_equal(clips[0], distractors.synthetic_clip("train", 0, 48, 12))
    assert [len(names(DistractorConfig("synthetic", num_videos=asked))) for asked in (0, 40)] == [16, 40]


def test_player_turns_around_at_the_ends():
    player = BackgroundPlayer([Clip("c", lambda: np.zeros((5, 1, 1, 3), np.uint8))], np.random.default_rng(0))
    seen = []
    for _ in range(17):
        seen.append(player.index)
        player.step()
    first = seen.index(0)
    assert seen[first : first + 9] == [0, 1, 2, 3, 4, 3, 2, 1, 0]


@pytest.mark.parametrize("offset", [(0.1, -3.0, 0.2), (-3.0, 0.0, 1.0)], ids=["side", "back"])
def test_camera_walk_stays_in_its_range_and_looks_at_the_agent(offset):
    scale, target, radius = 0.1, np.array([0.0, 0.0, 0.1]), np.linalg.norm(offset)
    span, headings, distances = np.pi / 2 * scale, [], []
    for seed in range(3):
        walk = CameraWalk(np.random.default_rng(seed), scale, np.array(offset), target)
        for _ in range(600):
            walk.step()
            position, rotation = walk.pose()
            assert np.allclose(rotation @ rotation.T, np.eye(3)) and np.linalg.det(rotation) > 0
            assert np.allclose(rotation[:, 2], (position - target) / np.linalg.norm(position - target))
            assert position[2] >= -1e-9  # not below the agent
            turned = np.arctan2(position[1], position[0]) - np.arctan2(offset[1], offset[0])
            headings.append((turned + np.pi) % (2 * np.pi) - np.pi)
            distances.append(np.linalg.norm(position) / radius)
    assert -span - 1e-9 <= min(headings) < -0.8 * span and 0.8 * span < max(headings) <= span + 1e-9
    assert 0.95 - 1e-9 <= min(distances) < 0.97 and 1.1 < max(distances) <= 1.15 + 1e-9


# --- experts ---


def laom_dir(env: str) -> Path:
    """A folder that holds the published expert."""
    file, cache = LAOM_FILES[env][0], pooch.os_cache("laom")
    reason = f"LAOM's expert is not in {cache}; `python make_dataset.py --env {env} --expert laom` downloads it"
    return first_existing(cache / file, SHARED / "experts/laom" / file, otherwise=reason).parents[file.count("/")]


def write_teacher(path: Path) -> Callable[[torch.Tensor], torch.Tensor]:
    """A random policy in the format of that published one: stable-baselines3's SAC, or CleanRL's PPO. Returns it."""
    torch.manual_seed(0)
    path.parent.mkdir(parents=True, exist_ok=True)
    activation = nn.ReLU() if path.suffix == ".zip" else nn.Tanh()
    network = nn.Sequential(nn.Linear(5, 8), activation, nn.Linear(8, 8), activation, nn.Linear(8, 3))
    if path.suffix == ".zip":
        weights = network[:4].state_dict(prefix="actor.latent_pi.") | network[4].state_dict(prefix="actor.mu.")
        with zipfile.ZipFile(path, "w") as archive, archive.open("policy.pth", "w") as member:
            torch.save(weights, member)
        return lambda state: network(state).tanh()
    mean, variance = torch.randn(5), torch.rand(5) + 0.5
    torch.save(network.state_dict(prefix="actor_mean.") | {"obs_rms.mean": mean, "obs_rms.var": variance}, path)
    return lambda state: network(((state - mean) / variance.sqrt()).clamp(-10, 10))


@pytest.mark.parametrize("env", DCS)
@pytest.mark.parametrize("name", ["student", pytest.param("laom", marks=pytest.mark.slow)])
def test_experts_of_the_control_suite_are_as_good_as_the_papers(env, name):
    expert, world = load_expert(env, name, laom_dir(env) if name == "laom" else None), make_env(env, renders=())
    observation, _ = world.reset(seed=0)
    total, states, actions = 0.0, [], []
    for _ in range(1000):
        states.append(observation["state"])
        actions.append(expert(states[-1]))
        observation, reward, *_ = world.step(actions[-1])
        total += reward
    assert total > 0.85 * TASKS[env].expert_score
    np.testing.assert_array_equal(expert(np.array(states)), actions, strict=True)  # a batch gives the same bits
    assert np.clip(actions, -1, 1).var(0).mean() == pytest.approx(TASKS[env].action_variance, rel=0.15)


@pytest.mark.parametrize("env", ["cheetah-run", "humanoid-walk"])
def test_a_teacher_is_downloaded_once(env, tmp_path, server, monkeypatch):
    url, web = server
    monkeypatch.setattr(experts, "LAOM_URL", url)
    monkeypatch.setattr(pooch, "os_cache", lambda name: tmp_path / "cache" / name)
    name = LAOM_FILES[env][0]
    policy = write_teacher(web / name)
    with pytest.raises(UserError, match=r"cannot be downloaded.*--expert-dir DIR.*--expert student"):
        load_expert(env, "laom")  # it is not the published file
    monkeypatch.setitem(LAOM_FILES, env, (name, hashlib.sha256((web / name).read_bytes()).hexdigest()))
    states = 8 * torch.randn(20, 5)
    actions = load_expert(env, "laom")(states.numpy())
    np.testing.assert_allclose(actions, policy(states).detach(), atol=1e-5)
    (web / name).unlink()
    assert np.array_equal(load_expert(env, "laom")(states.numpy()), actions)


def test_all_tasks_of_meta_world_are_there_with_their_expert():
    from metaworld.env_dict import ALL_V3_ENVIRONMENTS

    assert {f"{name}-v3" for name in DMW} == {*ALL_V3_ENVIRONMENTS} and len(DMW) == 50
    for name in DMW:
        assert load_expert(name, "scripted")(np.ones(39, np.float32)).shape == (4,)


@pytest.mark.slow
@pytest.mark.parametrize("env", OF_PAPER)
def test_scripted_experts_succeed_with_clipped_actions(env):
    expert, world = load_expert(env, "scripted"), make_env(env, renders=())
    states, actions, successes = [], [], 0
    for seed in range(2):
        observation, ended = world.reset(seed=seed)[0], False
        while not ended:
            states.append(observation["state"])
            actions.append(expert(states[-1]))
            observation, _, terminated, truncated, _ = world.step(actions[-1])
            ended = terminated or truncated
        successes += terminated
    assert successes >= 1 and abs(np.array(actions)).max() == 1
    np.testing.assert_array_equal(expert(np.array(states)), actions)


@pytest.mark.slow
def test_draft_quality_changes_only_a_few_pixels_of_meshes():
    episodes = []
    for quality in ("fast", "draft"):
        with contextlib.closing(fast_env("door-open", quality=quality, image_size=64)) as env:
            episodes.append(rollout(env, seed=1))
    for fast, draft in zip(*episodes):
        np.testing.assert_array_equal(fast["state"], draft["state"])
        union = fast["clean/mask"] | draft["clean/mask"]
        assert (fast["clean/mask"] & draft["clean/mask"]).sum() > 0.95 * union.sum()
        changed = (fast["clean/observation"] != draft["clean/observation"]).any(-1)
        assert changed.any() and not changed[~union].any()


@pytest.mark.parametrize(("name", "kept"), [("door-open", 2), ("window-open", 0)])  # a window has glass
def test_a_kept_backdrop_changes_no_pixel_even_where_a_reset_moves_it(name, kept):
    with contextlib.closing(fast_env(name, quality="draft", image_size=64)) as env:
        layered = rollout(env, seed=1) + rollout(env, seed=2)
        assert len(env._offscreen._backdrops) == kept
        env._offscreen._backdrops = None
        assert_same(layered, rollout(env, seed=1) + rollout(env, seed=2), *layered[0])


def test_smooth_quality_averages_a_frame_of_twice_the_size():
    def first(quality, size):
        with contextlib.closing(fast_env(quality=quality, image_size=size, renders=("clean",))) as env:
            return env.reset(seed=0)[0]

    smooth, fast, large = first("smooth", 32), first("fast", 32), first("fast", 64)
    averaged = large["clean/observation"].reshape(32, 2, 32, 2, 3).mean((1, 3))
    np.testing.assert_allclose(smooth["clean/observation"], averaged, atol=1)
    assert abs(fast["clean/observation"] - averaged).max() > 20
    np.testing.assert_array_equal(smooth["clean/mask"], fast["clean/mask"])
