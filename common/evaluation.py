"""What latent actions know of the true ones (NMSE) and of the background, and what a decoded policy does."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import gymnasium
import numpy as np
import torch
from torch import Tensor, nn
from tqdm import tqdm

from common.cli import UserError, in_worker, spawning, watching_workers, without_main
from common.data import HISTORY, NO_LABELS, Batch, Dataset, ordered
from common.device import at_most_threads, autocast, on_cpu, seed_generators, without_cudnn_search
from common.masks import unpack_masks
from common.system import call_in_worker, cpu_count
from common.tasks import TASKS, rollout_steps

SEED = 0xE7A1  # of the evaluation episodes: the same for all methods and training seeds, and no data set has it
# Least squares on n samples of d dimensions inflates the test error by about d / (n - d): a quarter at n = 5 d.
MIN_SAMPLES_PER_DIMENSION = 5
FINAL_SAMPLES_PER_DIMENSION = 11  # a tenth, for an NMSE that goes into tables
PAPER_LATENT_DIM = 128
ROUNDING = 1e-6  # of z in float32, relative to its size; the shipped runs vary by over 1e-4 in every direction
COLLAPSED = 1e-4  # standard deviation of z, relative to its size
CALIBRATION_BATCHES, CALIBRATION_BATCH_SIZE = 4, 128
VIDEO_EPISODES = 4
MIN_VARIANCE = 1e-10  # of actions in [-1, 1]; less is rounding


@torch.no_grad()
@without_cudnn_search()
def outputs(
    function: Callable[[Batch], Tensor],
    dataset: Dataset,
    fields: Iterable[str],
    t: np.ndarray,
    device: torch.device,
    progress: str = "",
) -> Tensor:
    """`function` (B, ...) of the transitions t (N,): float32 (N, ...) on the CPU. progress: a bar's title."""
    seed_generators(SEED, device)  # for a method that draws random numbers; training seeds each update
    results, done = torch.empty(0), 0
    with autocast(device), tqdm(None, progress, len(t), unit="frame", disable=None if progress else True) as bar:
        for rows in on_cpu(function(batch).float() for batch in ordered(dataset, fields, t, device)):
            if not done:
                results = rows.new_empty(len(t), *rows.shape[1:])
            results[done : done + len(rows)] = rows
            done += len(rows)
            bar.update(len(rows))
    return results[:done]


@contextlib.contextmanager
def calibrated(
    model: nn.Module, encode: Callable[[Batch], Tensor], train_set: Dataset, fields: Iterable[str]
) -> Iterator[None]:
    """Within it, the model's untrained batch norms have the statistics of the train split. It is unchanged after."""
    norms = [module for module in model.modules() if isinstance(module, nn.modules.batchnorm._BatchNorm)]
    momenta = {norm: norm.momentum for norm in norms if norm.track_running_stats and not norm.running_mean.cpu().any()}
    rng = np.random.default_rng(SEED)
    for number in range(CALIBRATION_BATCHES if momenta else 0):
        for norm in momenta:
            norm.train().momentum = 1 / (number + 1)  # the mean over the batches
        t = np.sort(rng.choice(train_set.transitions, CALIBRATION_BATCH_SIZE))
        outputs(encode, train_set, fields, t, next(model.parameters()).device)
    model.eval()
    yield
    for norm, momentum in momenta.items():
        norm.reset_running_stats()
        norm.momentum = momentum


def not_measured(name: str, reason: str) -> dict[str, Any]:
    """A metric that has no value: it is null, and <name>_reason says why."""
    return {name: None, f"{name}_reason": reason}


def relative_error(name: str, error: float, variance: float, split: str) -> dict[str, Any]:
    """A mean squared error divided by the variance of a split's actions."""
    if variance < MIN_VARIANCE:
        return not_measured(name, f"the actions of the {split} split do not vary")
    if not np.isfinite(error):
        return not_measured(name, "the model's outputs are not finite")
    return {name: float(error / variance)}


def nmse(
    x: Tensor, y: Tensor, x_test: Tensor, y_test: Tensor, variance: float, is_final: bool = True
) -> dict[str, Any]:
    """Error of a linear map from latent actions x (N, d_z) to true ones y (N, A), fitted on the first two.

    Mean squared error over transitions and dimensions, relative to the train actions' variance: 1 is the mean action's.
    """
    if variance < MIN_VARIANCE or not (x.isfinite().all() and x_test.isfinite().all()):
        return relative_error("nmse", np.nan, variance, "train")
    x, y, x_test, y_test = (tensor.double() for tensor in (x, y, x_test, y_test))
    mean_x, mean_y = x.mean(0), y.mean(0)
    # Latent actions need not span their space; gelsd gives the shortest of all solutions, and the others fail.
    # Directions in which they vary only by rounding are cut off. That grows with their mean too.
    centered = x - mean_x
    cutoff = min(0.5, ROUNDING * x.norm().item() / (centered.norm().item() or 1))
    weights = torch.linalg.lstsq(centered, y - mean_y, rcond=cutoff, driver="gelsd").solution
    error = ((x_test - mean_x) @ weights + mean_y - y_test).square().mean(0) / variance
    metrics = {"nmse": error.mean().item(), "nmse_per_dimension": error.tolist()}
    samples, dimensions = x.shape
    if samples < (needed := dimensions * (FINAL_SAMPLES_PER_DIMENSION if is_final else MIN_SAMPLES_PER_DIMENSION)):
        excess = f", about {dimensions / (samples - dimensions):.0%} too high" if samples >= 2 * dimensions else ""
        metrics["warning"] = (
            f"NMSE is unreliable{excess}: the probe has {samples:,} samples, and {dimensions} dimensions need "
            f"{needed:,} (raise --probe-size, add data or lower --latent-dim)"
        )
    return metrics


def collapse(z: Tensor) -> dict[str, Any]:
    """A warning if the latent actions (N, d_z) are all the same. A linear probe would still read their rounding."""
    if len(z) > 1 and z.std(0).norm() <= COLLAPSED * z.mean(0).norm():
        cause = "z is the same for all transitions, so its metrics mean nothing"
        return {"collapsed": True, "warning": f"the model has collapsed: {cause}; try a lower --lam-lr"}
    return {}


def action_variance(train_set: Dataset) -> float:
    """The mean variance of the train actions, which NMSE is relative to."""
    return train_set.rows["action"][train_set.labelled_transitions].var(0, dtype=np.float64).mean()


def without_future(batch: Batch, history: int = HISTORY) -> Batch:
    """The batch with the frame and masks of time t in place of all later ones."""
    names = [name for name in batch if name in ("frames", "masks", "agent") or name.startswith("cached")]
    windows = {name: batch[name].clone() for name in names}
    for window in windows.values():
        window[:, history:] = window[:, history - 1 : history].clone()
    return batch | windows


def shares(
    encode: Callable[[Batch], Tensor], test_set: Dataset, fields: Iterable[str], device: torch.device, pairs: int
) -> dict[str, Any]:
    """How far a latent action moves with the background alone, and with the agent alone; both 1 if it never moves.

    For pairs of held-out transitions a and b before different clips, and a's agent put before b's background:
    |z(a) - z(that)|^2 / |z(a) - z(b)|^2, of sums and in quartiles. `agent_share` is that of b's agent before a's.
    """
    some = test_set.some(2 * pairs)
    some = some[: len(some) // 2 * 2].reshape(2, -1)  # each pair lies half the split apart
    has_clips = "background" in test_set.shards[0]
    clip = test_set.load("background") if has_clips else np.arange(len(test_set.episode_start) - 1)
    some = some[:, np.not_equal(*clip[test_set.episode_of(some)])]
    if not some.size:
        reason = "no pair of test transitions has different backgrounds"
        return not_measured("background_share", reason) | not_measured("agent_share", reason)

    def infer(batch: Batch) -> Tensor:
        seed_generators(SEED, device)
        return encode(batch).float()

    moves = []
    batches = (ordered(test_set, {*fields, "frames", "agent"}, t, device) for t in some)
    with torch.no_grad(), without_cudnn_search():
        for a, b in zip(*batches):
            # Both agents' places are kept from one of them: the other would leave its own in the picture.
            agents = unpack_masks(a["agent"] | b["agent"], test_set.image_size).movedim(2, -1) > 0  # (B, F, H, W, 1)
            new_background = a | {"frames": torch.where(agents, a["frames"], b["frames"])}
            new_agent = b | {"frames": torch.where(agents, b["frames"], a["frames"])}
            for composite in (new_background, new_agent):
                composite.pop(test_set.cached_name, None)
            z = infer(a)
            moves.append(torch.stack([(infer(c) - z).square().sum(1) for c in (new_background, new_agent, b)]))
    background, agent, total = torch.cat(moves, dim=1).cpu().double().clamp(min=1e-12).numpy()
    return {
        "background_share": background.sum() / total.sum(),
        "agent_share": agent.sum() / total.sum(),
        "background_share_quartiles": np.quantile(background / total, [0.25, 0.5, 0.75]).tolist(),
    }


def probe_samples(
    latents: Callable[[Dataset, np.ndarray], Tensor], splits: Iterable[Dataset], max_samples: int
) -> list[Tensor]:
    """What a linear probe reads: z and the true action of labelled transitions, for one split after the other."""
    samples = []
    for split in splits:
        t = split.some(max_samples, labelled=True)
        samples += [latents(split, t), torch.from_numpy(split.rows["action"][t])]
    return samples


def probe(
    encode: Callable[[Batch], Tensor],
    train_set: Dataset,
    test_set: Dataset,
    fields: Iterable[str],
    device: torch.device,
    *,
    most: int,
    is_final: bool = True,
) -> dict[str, Any]:
    """`nmse` and `shares` of a model as it is now, if there are actions and masks, from `most` transitions a split.

    is_final: also `collapse`, and `nmse_without_future` of a z that saw nothing after time t. Otherwise it is for a
    learning curve, and of a wide z it reads only as many dimensions as its samples suffice for.
    """
    width = None if is_final else max(most // MIN_SAMPLES_PER_DIMENSION, PAPER_LATENT_DIM)

    def narrowed(batch: Batch) -> Tensor:
        return encode(batch)[:, :width]

    def linear_probe(function: Callable[[Batch], Tensor]) -> dict[str, Any]:
        if not len(test_set.labelled_episodes):
            return not_measured("nmse", NO_LABELS)
        x, y, x_test, y_test = probe_samples(
            lambda split, t: outputs(function, split, fields, t, device), (train_set, test_set), most
        )
        return nmse(x, y, x_test, y_test, action_variance(train_set), is_final)

    found: dict[str, Any] = {}
    if "action" in train_set.rows:
        found |= linear_probe(narrowed)
        if is_final:
            blind = linear_probe(lambda batch: encode(without_future(batch, train_set.history)))
            found["nmse_without_future"] = blind["nmse"]
            if blind["nmse"] is None:
                found |= not_measured("nmse_without_future", blind["nmse_reason"])
    if test_set.has_masks:
        found |= shares(narrowed, test_set, fields, device, pairs=min(most // 10, 1000))
    if is_final:
        found |= collapse(outputs(encode, train_set, fields, train_set.some(min(most, 128)), device))
    return found


def env_maker(test_set: Dataset, args: Any) -> Callable[[], gymnasium.Env]:
    from common.sim.envs import make_test_env  # only here: it imports the simulators

    module = getattr(args, "env_module", None)
    return partial(make_test_env, test_set.meta, test_set.render, args.clips_dir, args.eval_steps, env_module=module)


def check(train_set: Dataset, test_set: Dataset, args: Any, needs_labels: bool = True) -> None:
    """Tries before training what its end needs: labels, clips and OpenGL. UserError if something is not there."""
    if args.capture_video and test_set.render == "video":
        raise UserError(f"--capture-video: {test_set.folder.parent} holds recordings, and has no simulator to roll out")
    if args.stages == "all" and "action" in train_set.rows:
        if needs_labels:
            if not args.num_labels:
                raise UserError("--num-labels takes one or more positive numbers")
            train_set.labelled(max(args.num_labels), args.seed)
        if test_set.render != "video":
            check_rollouts(test_set, args)


def check_rollouts(test_set: Dataset, args: Any) -> None:
    """UserError if clips or OpenGL are missing, or the environment is no longer the dataset's. Prints the renderer."""
    from common.sim.replay import try_rollouts  # only here: it imports the simulators

    folder = test_set.folder.parent if test_set.shards else None  # evaluate.py also works without the dataset
    renderer = in_worker(try_rollouts, env_maker(test_set, args), folder, getattr(args, "env_module", None))
    print(f"Rollouts render with {renderer}", flush=True)


@contextlib.contextmanager
def simulators(make: Callable[[], gymnasium.Env], count: int) -> Iterator[gymnasium.vector.VectorEnv]:
    """Environments in a process each. UserError if one of the processes dies."""
    with watching_workers("--eval-envs", EOFError, ConnectionError):
        with without_main(), spawning():
            envs = gymnasium.vector.AsyncVectorEnv([make] * count, context="spawn")  # CUDA does not survive a fork
        try:
            yield envs
        except (EOFError, ConnectionError):
            for process in envs.processes:
                process.kill()
            envs.closed = True  # `close` would wait for answers that never come
            raise
        finally:
            envs.close()


def episode_seed(episode: int, eval_seed: int) -> int:
    """The seed of an evaluation episode. Scripts without --eval-seed play the episodes of 0."""
    return int(np.random.SeedSequence([SEED, episode, eval_seed]).generate_state(1)[0])


def history_of(act: object, args: Any = None) -> int:
    """How many of the most recent frames a policy, or a method of one, is handed.

    If it does not say: --history, in a script that has it together with --decode-first. Elsewhere it is the user's own.
    """
    history = getattr(getattr(act, "__self__", act), "history", None)
    if type(history) is int:
        return history
    return getattr(args, "history", HISTORY) if hasattr(args, "decode_first") else HISTORY


def rollout(
    act: Callable[[Tensor], Tensor],
    test_set: Dataset,
    args: Any,
    device: torch.device,
    video: Path | None = None,
    reset: Callable[[], Any] | None = None,
) -> dict[str, Any]:
    """Plays --eval-episodes episodes on held-out backgrounds, --eval-envs side by side, a process each.

    act: uint8 frames (N, history, H, W, 3), the newest last, to actions (N, A). Returns the returns, their mean, the
    success rate if the task has one, and `normalised`. Recorded videos have no simulator: there it is `open_loop`.
    video: the file in which to save the first episodes.
    reset: for a policy with a state; it is called whenever new episodes begin.
    """
    history = history_of(act, args)
    if test_set.render == "video":
        return open_loop(act, test_set, device, history)
    from common.intervals import mean_interval, rate_interval  # only here: SciPy and PyAV are slow to import
    from common.video import write_video

    if test_set.meta.get("env_module") and test_set.shards:  # it may have been edited during training
        from common.sim.replay import check_environment

        in_worker(check_environment, test_set.folder.parent, getattr(args, "env_module", None))
    make = partial(call_in_worker, env_maker(test_set, args), os.getpid())
    name = f"{test_set.render}/observation"
    count, num_envs = args.eval_episodes, min(args.eval_envs, args.eval_episodes)
    returns, successes = [], []
    has_success = False
    filmed: list[list[np.ndarray]] = [[] for _ in range(min(count, VIDEO_EPISODES) if video else 0)]
    torch.cuda.empty_cache()  # each environment's OpenGL context needs GPU memory that training has left cached
    with simulators(make, num_envs) as envs, at_most_threads(cpu_count() - num_envs):
        for first in tqdm(range(0, count, num_envs), "rollouts", unit="batch", disable=None):
            seeds = [episode_seed(first + i, getattr(args, "eval_seed", 0)) for i in range(num_envs)]
            observation, _ = envs.reset(seed=seeds)
            if reset:
                reset()
            frames = np.repeat(observation[name][:, None], history, axis=1)
            total, success, running = np.zeros(num_envs), np.zeros(num_envs, bool), np.ones(num_envs, bool)
            while running.any():  # those that have ended go on, but do not count
                with torch.no_grad(), autocast(device):
                    action = act(torch.from_numpy(frames).to(device)).float().clamp(-1, 1).cpu().numpy()
                observation, reward, terminated, truncated, info = envs.step(action)
                frames = np.concatenate([frames[:, 1:], observation[name][:, None]], axis=1)
                for episode, frame, is_running in zip(filmed[first:], observation[name], running):
                    if is_running:
                        episode.append(frame.copy())
                total += reward * running
                success = np.where(running, info.get("success", False), success)  # that of the last step counts
                has_success |= "success" in info
                running &= ~(terminated | truncated)
            returns += total.tolist()
            successes += success.tolist()
    if video:
        write_video(video, filmed)
    result = {"return": float(np.mean(returns[:count])), "returns": returns[:count]}
    result["return_ci95"] = mean_interval(returns[:count])
    if has_success:
        result["success_rate"] = float(np.mean(successes[:count]))
        result["success_rate_ci95"] = rate_interval(successes[:count])
    return result | normalised(result, test_set, args.eval_steps) | baselines(result, test_set, args.eval_steps)


def baselines(result: dict[str, Any], test_set: Dataset, steps: int | None) -> dict[str, float | None]:
    """The result's scores for zero and for random actions, if the dataset has them for episodes of this length."""
    if (steps or rollout_steps(test_set.env, test_set.meta)) != test_set.meta["episode_length"]:
        return {}
    metrics = {}
    for policy, stored in test_set.meta.get("baselines", {}).items():
        scores = {name: value for name, value in stored.items() if name in result}
        metrics |= {f"{policy}_{name}": value for name, value in (scores | normalised(scores, test_set, steps)).items()}
    return metrics


def normalised(result: dict[str, Any], test_set: Dataset, steps: int | None) -> dict[str, float | None]:
    """The score on the scale of the paper's tables, if it has the task, and relative to the expert that made the data.

    None where their episodes had another length, since a return grows with the steps. Negative returns are costs, so
    their ratio is inverted: 1 is still the expert's level, and less is worse.
    """
    usual = rollout_steps(test_set.env, test_set.meta)
    steps = steps or usual
    relative = None
    if test_set.shards and steps == test_set.meta["episode_length"]:  # evaluate.py also works without the dataset
        metric, array = ("success_rate", "success") if "success_rate" in result else ("return", "reward")
        expert = float(np.add.reduceat(test_set.load(array).astype(np.float64), test_set.episode_start[:-1]).mean())
        score = result[metric]
        relative = score / expert if expert > 0 else expert / score if max(expert, score) < 0 else None
    is_papers = test_set.env in TASKS and steps == usual
    return {
        "normalised_paper": TASKS[test_set.env].paper_score(result) if is_papers else None,
        "normalised_data": relative,
    }


def open_loop(
    act: Callable[[Tensor], Tensor], test_set: Dataset, device: torch.device, history: int = HISTORY
) -> dict[str, Any]:
    """Error of the actions on held-out episodes, relative to their variance, and that of repeating the one before.

    Both are taken on the labelled transitions that have one before. If these give no value, the policy's takes all.
    """
    labelled = test_set.labelled_transitions
    if not len(labelled):
        return not_measured("open_loop", NO_LABELS) | not_measured("open_loop_previous_action", NO_LABELS)
    actions = test_set.rows["action"]

    def error(name: str, guess: np.ndarray, t: np.ndarray) -> dict[str, Any]:
        varies = actions[t].var(0, dtype=np.float64).mean() >= MIN_VARIANCE  # float32 finds variance in a constant
        variance = actions[t].var(0).mean() if varies else 0
        return relative_error(name, np.square(guess - actions[t]).mean(), variance, "test")

    name = "open_loop_previous_action"
    later = np.setdiff1d(labelled, test_set.episode_start)
    if len(later):
        control = error(name, actions[later - 1], later)
    else:
        control = not_measured(name, "no test episode has more than one transition")
    t = labelled if control[name] is None else later
    windows = np.array_split(test_set.around(t, range(1 - history, 1)), -(-len(t) // 128))
    with torch.no_grad(), autocast(device):
        predicted = torch.cat([act(test_set.read("frames", each).to(device)).float().cpu() for each in windows]).numpy()
    return error("open_loop", predicted, t) | control
