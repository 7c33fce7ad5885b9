"""Store the actions that a run of baselines.idm infers, for --actions of keypoint_policy.py.

python -m benchmarks.idm_labels --env push --run runs/idm/push/quick/seed1 --name idm
"""

from __future__ import annotations

import hashlib
import sys
from dataclasses import dataclass
from pathlib import Path

from baselines import idm
from common import action_files
from common.arguments import parse_flags
from common.cli import read_json, write_json
from common.data import Dataset
from common.device import get_device
from lamtools.robot import labels
from trained.loading import load_weights


@dataclass
class Args:
    env: str = "push"
    run: Path = Path("runs/idm/push/quick/seed1")
    """a finished run with one label budget"""
    name: str = "idm"
    data_dir: Path = Path("data")
    device: str = "auto"


def main(args: Args) -> None:
    device = get_device(args.device)
    result = read_json(args.run / "result.json")
    run_args = idm.Args(**result["args"])
    (count,) = run_args.num_labels
    render = "distractor" if run_args.distractors else "clean"
    train_set, test_set = (Dataset(args.data_dir, args.env, split, render=render) for split in ("train", "test"))
    network = idm.InverseDynamics(
        train_set, run_args.idm_scale, run_args.latent_dim, device, run_args.encoder, run_args.idm_size
    )
    weights = args.run / f"idm-{count}.pt"
    load_weights(network, weights)

    labels.claim(train_set, args.name, {"idm_sha256": hashlib.sha256(weights.read_bytes()).hexdigest()})
    labelled = train_set.labelled(count, run_args.seed)
    for dataset, known in ((train_set, labelled), (test_set, labelled[:0])):
        labels.write(dataset, args.name, idm.predict(network, dataset, dataset.transitions, device), known)
    quality = {"labels": count, "test_nmse": result[f"idm-{count}"]["nmse"]}
    write_json(action_files.settings_path(train_set, args.name).with_suffix(".quality.json"), quality)


if __name__ == "__main__":
    main(parse_flags(Args, sys.argv[1:], __doc__))
