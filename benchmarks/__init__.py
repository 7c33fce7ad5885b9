"""Measurements behind the figures of the docs; see README.md here."""

import common  # noqa: F401  (released names stay importable)
