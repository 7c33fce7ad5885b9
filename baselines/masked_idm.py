"""Store the actions of a supervised IDM that gets what label_actions.py gets: masks, and frames at several offsets.

    python -m baselines.masked_idm --env push --mask-source sam --num-episodes 10 --name idm

A convolutional network sees the masked frame at t, and how the frames around it differ. It trains on the CPU.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from dataclasses import asdict, dataclass
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import torch
import torch.nn.functional as F
from torch import Tensor, nn

from baselines.skeleton import ActionDecoder, StridedEncoder, orthogonal_init, random_shift
from common import action_files
from common.arguments import parse_flags
from common.cli import write_json
from common.data import Dataset, open_split
from robots import labels, pose

OFFSETS = (0, -4, 2, 4, 8)  # frames, relative to t
MAX_SIZE = 64  # pixels, to which larger frames are reduced
DIFFERENCE_GAIN = 3
HIDDEN_DIM = 128
BATCH_SIZE = 32
LEARNING_RATE = 2e-3


@dataclass
class Args:
    env: str = "push"
    name: str = "masked-idm"
    """name of the actions, for --actions of keypoint_policy.py"""
    num_episodes: int = 10
    """labelled episodes, the same as label_actions.py takes"""
    seed: int = 1
    """of the weights and the choice of labels"""
    mask_source: str = "gt"
    updates: int = 1500
    data_dir: Path = Path("data")


def inputs(dataset: Dataset, t: np.ndarray) -> Tensor:
    """The agent at the sorted transitions t, and its change at the other offsets: (B, 3 offsets, size, size)."""
    index = dataset.around(t, OFFSETS)
    frames = dataset.read("frames", index).flatten(0, 1)
    masks = torch.from_numpy(np.unpackbits(dataset.read("masks", index).numpy())).view(frames.shape[:3])
    agent = (frames * pose.dilated(masks)[..., None]).movedim(-1, 1)
    agent = F.interpolate(agent, min(dataset.image_size, MAX_SIZE), mode="bilinear").unflatten(0, index.shape) / 255
    now = agent[:, :1]
    return torch.cat([now, DIFFERENCE_GAIN * (agent[:, 1:] - now)], dim=1).flatten(1, 2)


def strided_idm(dataset: Dataset) -> nn.Module:
    # Only the encoder's layers: its overlay augmentation imitates backgrounds, which the masks remove.
    layers = StridedEncoder(3 * len(OFFSETS), 1, min(dataset.image_size, MAX_SIZE), HIDDEN_DIM)
    return nn.Sequential(*layers, ActionDecoder(HIDDEN_DIM, dataset.meta["action_dim"]))


def fit(
    args: Args, train_set: Dataset, labelled: np.ndarray, new_network: Callable[[Dataset], nn.Module] = strided_idm
) -> nn.Module:
    torch.manual_seed(args.seed)
    rng = np.random.default_rng(args.seed)
    network = new_network(train_set).apply(orthogonal_init)
    read = getattr(network, "inputs", inputs)
    optimizer = torch.optim.AdamW(network.parameters(), LEARNING_RATE, fused=True)
    schedule = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, args.updates)
    for _ in range(args.updates):
        t = np.sort(rng.choice(labelled, BATCH_SIZE))
        loss = F.mse_loss(network(random_shift(read(train_set, t))), torch.from_numpy(train_set.rows["action"][t]))
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        schedule.step()
    return network.eval()


@torch.no_grad()
def predict(network: nn.Module, dataset: Dataset) -> np.ndarray:
    """The actions (N, A) of all transitions."""
    batches = np.split(dataset.transitions, range(BATCH_SIZE, len(dataset.transitions), BATCH_SIZE))
    read = getattr(network, "inputs", inputs)
    return np.concatenate([network(read(dataset, t)).clamp(-1, 1).numpy() for t in batches])


def main(args: Args, new_network: Callable[[Dataset], nn.Module] = strided_idm) -> None:
    """new_network: makes the untrained IDM, which may have `inputs` of its own."""
    choice = SimpleNamespace(**asdict(args), num_labels=None, distractors=True, quick=False)
    train_set, test_set = (open_split(choice, split, ["frames", "masks"]) for split in ("train", "test"))
    labelled = labels.choose_labelled(choice, train_set)
    settings = {name: asdict(args)[name] for name in ("num_episodes", "seed", "mask_source", "updates")}
    settings |= {name: value for name, value in train_set.meta.items() if name.endswith(" masks")}
    settings |= {} if new_network is strided_idm else {"network": new_network.__name__}
    labels.claim(train_set, args.name, settings)
    path = action_files.settings_path(train_set, args.name).with_suffix(".quality.json")
    if all(
        file.exists()
        for file in [path, *action_files.files(train_set, args.name), *action_files.files(test_set, args.name)]
    ):
        print(f"{path} is finished")
        return

    network = fit(args, train_set, labelled, new_network)
    true = train_set.rows["action"][labelled]
    switches = labels.switches(train_set, true)
    labels.write(train_set, args.name, labels.snap(predict(network, train_set), switches), labelled)
    inferred = labels.snap(predict(network, test_set), switches)
    labels.write(test_set, args.name, inferred, labelled[:0])
    variance = true.var(0, dtype=np.float64).mean()
    error = labels.nmse(inferred, test_set.rows["action"][test_set.transitions], variance)
    write_json(path, {"labels": len(labelled), "test_nmse": error})
    print(f"{path}: test NMSE {error}")


if __name__ == "__main__":
    main(parse_flags(Args, sys.argv[1:], __doc__))
