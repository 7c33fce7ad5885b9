"""Trained runs in your own program."""

from common import hide_runs

hide_runs()  # the program may have changed to a run's folder since it imported `common`
