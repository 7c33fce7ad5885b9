"""The ridge probe against scikit-learn's, and its choice of the penalty."""

import numpy as np
import pytest
from sklearn.linear_model import Ridge

from lamtools.recordings.ridge import PENALTIES, ridge_errors, ridge_path


@pytest.mark.parametrize("width", [5, 60])
def test_each_penalty_gives_ridge_regression(width):
    rng = np.random.default_rng(0)
    x, y, x_test = (rng.normal(3, 2, shape) for shape in ((30, width), (30, 2), (7, width)))
    for penalty, predicted in zip(PENALTIES, ridge_path(x, y, x_test), strict=True):
        expected = Ridge(penalty * len(x) * x.var(0).mean()).fit(x, y).predict(x_test)
        assert predicted == pytest.approx(expected, abs=1e-6)


def test_what_holds_only_within_a_clip_is_not_trusted():
    rng = np.random.default_rng(0)
    clips = np.arange(400).repeat(10)
    x, y = (rng.normal(size=(400, width))[clips] for width in (40, 8))
    by_clip, by_sample = (
        ridge_errors(x[:400], y[:400], groups, x[400:], y[400:]).mean() for groups in (clips[:400], np.arange(400))
    )
    assert by_clip < 1.1 and by_sample > 3


def test_constant_and_infinite_features():
    y = np.arange(8.0)[:, None]
    x, groups = np.ones((8, 3)), np.zeros(8)
    assert ridge_errors(x, y, groups, x, y) == pytest.approx(y.var())
    assert np.isnan(ridge_errors(x, y, groups, x * np.inf, y)).all()
