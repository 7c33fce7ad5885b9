"""The learning curves of the paper's networks."""

from checkout import ROOT

from benchmarks import networks
from lamtools.experiments.records import read_record


def test_the_figure_has_the_recorded_runs(monkeypatch):
    figures, record = [], read_record(ROOT / networks.Args.record)
    monkeypatch.setattr(networks.pictures, "save", lambda figure, path: figures.append(figure))
    networks.main(networks.Args(ROOT / networks.Args.record))
    drawn = {line.get_label(): line.get_xydata().tolist() for line in figures[0].axes[0].lines}
    runs = [run for run in record if not run.get("is_control")]
    assert len(runs) == 6
    for run in runs:
        name, last = networks.name_of(run), run["curve"][-1]
        assert drawn[name][-1] == [last["samples"], last["nmse"]]
