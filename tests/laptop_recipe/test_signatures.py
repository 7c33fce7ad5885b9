"""The recipe knows the paper's networks by what they compute."""

from pathlib import Path

import pytest
import torch
from checkout import ROOT
from research import edit

from common.installation import import_file
from laptop_recipe.signatures import Substitute

RELU = "F.relu(self.conv1("
LAPO = {"encoder": "patch"}
LAOM = LAPO | {"frame_codes": True}
LAOF = LAOM | {"warp": True}


def substitutes(path, flags):
    script = import_file(path)
    return {
        role: each for role, each in vars(script.networks(script.Args(**flags))).items() if type(each) is Substitute
    }


@pytest.mark.parametrize(
    ("script", "flags", "roles"),
    [
        ("lapo", LAPO, "policy idm fdm"),
        ("masklam", LAPO, "policy idm fdm"),
        ("masklam", {"idm_mask": True}, ""),
        ("laom_labels", LAPO, "policy encoder"),
        ("laom_labels", LAOM, "policy encoder action_head observation_head"),
        ("laof", LAOF, "policy idm world_model flow_decoder"),
        ("laof", LAPO | {"gaussian_idm": False}, "policy idm"),
        ("lapo_slots", LAPO | {"latent_gelu": True, "dino_blocks": 1}, "policy"),
    ],
)
def test_our_scripts_have_the_papers_networks(script, flags, roles):
    found, state = substitutes(ROOT / f"{script}.py", flags), torch.get_rng_state()
    assert list(found) == roles.split()
    for each in found.values():
        assert each.paper.signature_of(each.replaced) == pytest.approx(each.paper.signature, rel=1e-5)
    assert torch.get_rng_state().equal(state)


@pytest.mark.parametrize(
    ("script", "flags", "old", "new", "roles"),
    [
        ("lapo", LAPO, "F.mse_loss(prediction", "F.l1_loss(prediction", ""),
        ("lapo", LAPO, RELU, "F.gelu(self.conv1(", "policy idm fdm"),
        ("lapo", LAPO, "nn.Flatten(), nn.ReLU()", "nn.Flatten(), nn.Dropout(0.01), nn.ReLU()", "policy idm"),
        ("lapo", LAPO, "self.trunk(current)", "self.trunk(current).detach()", "fdm"),
        ("lapo", LAPO, "3, 1))\n", "3, 1))\n        nn.init.zeros_(self.action.weight)\n", "fdm"),
        ("lapo", LAPO, "idm=InverseModel", "idm=nn.Identity", "idm"),
        ("laom_labels", LAOM, "slice(1, 4)", "slice(2, 5)", "encoder"),
        ("laom_labels", LAOM, "nn.ReLU6()", "nn.GELU()", "action_head observation_head"),
        ("laof", LAOF, "(log_variance / 2).exp()", "log_variance.exp()", "idm"),
        ("laof", LAOF, "nn.MaxPool2d(2)", "nn.AvgPool2d(2)", "world_model flow_decoder"),
    ],
)
def test_an_edit_shows_in_the_networks_that_it_changes(script, flags, old, new, roles, tmp_path):
    path = Path(tmp_path, "mine.py")
    path.write_text((ROOT / f"{script}.py").read_text())
    edit(path, old, new)
    edited = [role for role, each in substitutes(path, flags).items() if not each.paper.matches(each.replaced)]
    assert edited == roles.split()
