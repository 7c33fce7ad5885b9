"""The stages of import_data.py. Each imports only from those below it.

readers/        one for each source: videos, arrays, LeRobot, the authors' data
dataset/        cutting recordings into episodes; writing, resuming and growing a dataset
recordings.py   the flags of all sources, and what a reader returns
masks/          reading masks that were made elsewhere
files/          finding and opening what is on disk
actions/        tables of actions, and the kinds of their columns
"""
