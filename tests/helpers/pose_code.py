"""Spares tests of label_actions.py the training of the learned code, which takes two minutes."""

from unittest import mock

from robots import label_actions
from robots.pose import PoseCode


def pose_code_only():
    """A patch under which actions are inferred from the part of the code that needs no training."""

    def coder(args, joined, device):
        code = PoseCode(joined, label_actions.BLURS, label_actions.CODE_DIM, device)
        return lambda dataset: dict(zip(label_actions.BLURS, code(dataset)))

    return mock.patch.object(label_actions, "learned_coder", coder)
