from unittest import mock

import pytest


@pytest.fixture(scope="module", autouse=True)
def as_if_committed():
    """Early runs must open with a script that is being edited: that is when their tests matter."""
    with mock.patch("lamtools.migrate.early_runs.has_local_edits", return_value=False):
        yield
