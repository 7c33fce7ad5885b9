"""The stages of import_data.py. Each imports only from those below it.

readers/        one for each source: videos, arrays, LeRobot, the authors' data
dataset/        writing, resuming and growing a dataset; where its frames come from
recordings.py   what a reader returns; cutting and splitting
masks/          reading masks that were made elsewhere
files/          finding and opening what is on disk
actions/        tables of actions, and the kinds of their columns
"""

import common  # noqa: F401  (released names stay importable)
