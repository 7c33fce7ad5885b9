"""A ridge probe whose penalty is chosen on held-out groups of its train samples."""

from __future__ import annotations

import numpy as np
from sklearn.decomposition import PCA
from sklearn.model_selection import GroupKFold, KFold

PENALTIES = np.logspace(-6, 4, 21)  # relative to the mean variance of the features
FOLDS = 4


def ridge_path(x: np.ndarray, y: np.ndarray, x_test: np.ndarray) -> np.ndarray:
    """Predictions (penalties, M, A). Ridge is diagonal in principal components, so one decomposition serves all."""
    with np.errstate(invalid="ignore"):  # constant features explain no share of any variance
        pca = PCA(svd_solver="covariance_eigh" if len(x) > x.shape[1] else "full").fit(x)
    covariance = pca.components_ @ (x.T @ (y - y.mean(0))) / (len(x) - 1)
    penalties = PENALTIES * (x.var(0, ddof=1).mean() or 1)
    weights = covariance / (pca.explained_variance_ + penalties[:, None])[..., None]
    return pca.transform(x_test) @ weights + y.mean(0)


def ridge_predictions(
    x: np.ndarray, y: np.ndarray, groups: np.ndarray, x_test: np.ndarray, shared_penalty: bool = True
) -> np.ndarray:
    """The test predictions (M, A) of a map from x (N, D) to y (N, A); NaN if x is too short or not finite.

    groups: (N,), such as each sample's background clip. A single group is cut into consecutive parts.
    shared_penalty: else each dimension of y has its own, so that those of pure noise do not shrink the others.
    """
    if len(x) < FOLDS or not (np.isfinite(x).all() and np.isfinite(x_test).all()):
        return np.full((len(x_test), y.shape[1]), np.nan)
    mean = x.mean(0, dtype=np.float64)
    x, y, x_test = x - mean, y.astype(np.float64), x_test - mean
    count = min(FOLDS, len(np.unique(groups)))
    folds = GroupKFold(count).split(x, groups=groups) if count > 1 else KFold(FOLDS).split(x)
    errors = np.zeros((len(PENALTIES), y.shape[1]))
    for fitted, held_out in folds:
        if len(fitted) > 1:
            errors += np.square(ridge_path(x[fitted], y[fitted], x[held_out]) - y[held_out]).sum(1)
    best = (errors.sum(1) if shared_penalty else errors).argmin(0)
    return ridge_path(x, y, x_test)[best, :, np.arange(y.shape[1])].T


def ridge_errors(
    x: np.ndarray, y: np.ndarray, groups: np.ndarray, x_test: np.ndarray, y_test: np.ndarray
) -> np.ndarray:
    """The mean squared test error (A,) of `ridge_predictions`."""
    return np.square(ridge_predictions(x, y, groups, x_test) - y_test).mean(0)
