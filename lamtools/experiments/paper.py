"""The paper's tasks and table rows, and the file of its numbers."""

from __future__ import annotations

from pathlib import Path

DCS = ["cheetah-run", "walker-run", "hopper-hop", "humanoid-walk"]
DMW = ["reach", "push", "pick-place", "door-open", "drawer-open", "drawer-close", "button-press-topdown"]
DMW += ["peg-insert-side", "window-open", "window-close"]

# The rows of the paper's tables and lines of its plots: script and flags.
METHODS = {
    "LAPO": "lapo.py",
    "LAOM-Labels": "laom_labels.py --policy-scale 32",
    "LAOF": "laof.py",
    "LAPO-Slots": "lapo_slots.py",
    "MaskLAM@GT": "masklam.py",
    "MaskLAM@SAM": "masklam.py --mask-source sam",
}
# Rows that the paper does not have; they run only if --methods names them.
EXTRA_METHODS = {
    "MaskLAM@SAM-distilled": "masklam.py --mask-source sam-distilled",
    "LinearLAM@GT": "linear_lam.py",
    "LinearLAM@SAM-distilled": "linear_lam.py --mask-source sam-distilled",
    "BC": "baselines.bc",
    "IDM": "baselines.idm",
}
ABLATIONS = {
    "MaskLAM@GT": "masklam.py",
    "w/o loss masking": "masklam.py --no-loss-mask",
    "w/o mask channel": "masklam.py --no-mask-channel",
    "w/o all masking": "masklam.py --no-loss-mask --no-mask-channel",
    "w/ k=1": "masklam.py --max-offset 1",
    "w/o all masking, k=1 (LAPO)": "masklam.py --no-loss-mask --no-mask-channel --max-offset 1",
    "w/ input masking": "masklam.py --input-mask",
}

PAPER = Path(__file__).parent / "paper_numbers.json"
SEEDS = 3  # of the paper; what has fewer says so
SUITES = {"DCS": DCS, "DMW": DMW}
