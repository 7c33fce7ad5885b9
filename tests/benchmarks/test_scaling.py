"""The Control Suite's score against the size of its dataset."""

import pytest
import shortcuts
from checkout import ROOT

from benchmarks import scaling, ten_episodes
from common.cli import UserError, read_json, write_json
from common.tasks import TASKS


def evaluation(score, **settings):
    expert = TASKS["hopper-hop"].expert_score
    return {"return": score * expert, "return_ci95": [(score - 0.1) * expert, (score + 0.1) * expert]} | settings


def test_the_curve_is_of_held_out_rollouts_in_the_order_of_size(tmp_path, monkeypatch, capsys):
    large = {"policy-9": evaluation(0.4), "rollouts": [evaluation(0.9), evaluation(0.6, rollout_clips="train")]}
    write_json(tmp_path / "record.json", {"hopper-hop": {"450000": large, "50000": {"policy-1": evaluation(0.2)}}})
    figures = []
    monkeypatch.setattr(scaling.pictures, "save", lambda figure, path: figures.append(figure))
    scaling.main(scaling.Args(tasks=(), record=tmp_path / "record.json", figure=tmp_path / "figure.png"))
    curve, *_, paper, _ = figures[0].axes[0].lines
    assert curve.get_xydata().ravel() == pytest.approx([50_000, 0.2, 450_000, 0.4])
    assert paper.get_xydata().ravel() == pytest.approx([9e6, 0.22], abs=0.01)
    assert "|450000|asauthors|0.60|0.50|0.70|" in capsys.readouterr().out.replace(" ", "")


@pytest.mark.parametrize(
    ("flags", "message"),
    [({"tasks": ("push",)}, "--tasks push"), ({"sizes": (0,)}, "--sizes 0"), ({"tasks": ()}, "nothing to show")],
)
def test_bad_flags_are_refused(flags, message):
    with pytest.raises(UserError, match=message):
        scaling.main(scaling.Args(**flags))


@pytest.mark.slow
def test_labels_grow_with_the_data_and_one_segmenter_serves_all_sizes(tmp_path, monkeypatch):
    monkeypatch.chdir(ROOT)
    shortcuts.run_scripts_here(monkeypatch)
    small = " --backgrounds synthetic --expert student --num-videos 1 --test-transitions 12 --episode-length 12"
    short = " --lam-updates 1 --latent-dim 4 --batch-size 4 --eval-episodes 2 --eval-envs 1 --eval-steps 2"
    monkeypatch.setattr(scaling, "DATA", scaling.DATA + small)
    monkeypatch.setattr(scaling, "RUN", scaling.RUN + short)
    monkeypatch.setattr(scaling, "SEGMENTER_SIZE", 24)
    monkeypatch.setattr(scaling, "FULL_SIZE", 48)
    monkeypatch.setattr(scaling, "AT_FULL_SIZE", {"num-labels": 24, "decoder-updates": 2, "policy-updates": 2})
    execute, distilled = ten_episodes.execute, []

    def without_sam(folders, task, name, command, *flags):
        if flags == ("--distill",):
            distilled.append(folders.data_dir.name)
            flags = ("--student", ROOT / "pretrained/cheetah-segmenter.pt")
        execute(folders, task, name, command, *flags)

    monkeypatch.setattr(ten_episodes, "execute", without_sam)
    folders = {name: tmp_path / name for name in ("data_dir", "runs_dir", "record")}
    for size in (48, 24):
        scaling.main(scaling.Args(("cheetah-run",), (size,), **folders))
    runs = read_json(tmp_path / "record")["cheetah-run"]
    assert distilled == ["24"]
    assert "policy-12" in runs["24"] and "policy-24" in runs["48"]
    assert [list(scaling.rollouts(runs[size])) for size in ("24", "48")] == [["held out"], ["held out", "as authors"]]


def test_the_manuals_scores_are_the_records():
    scores = scaling.scores(read_json(ROOT / "benchmarks/results/scaling_cpu.json"))
    mean = scores[scores.transitions == scaling.FULL_SIZE].groupby("rollouts").score.mean()
    expected = f"{mean['held out']:.2f} with ours and {mean['as authors']:.2f} with theirs"
    assert expected in (ROOT / "docs/differences.md").read_text()
