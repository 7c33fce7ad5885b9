"""What the methods share. `make` runs common.preflight with any Python, so this file must load in 3.6 too."""

import contextlib

with contextlib.suppress(ModuleNotFoundError):  # a copy of common/ works without compat/
    import compat.aliases  # noqa: F401  (released names stay importable)
