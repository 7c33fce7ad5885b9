"""The stages of import_data.py.

videos, lerobot, arrays, authors   a reader for each source; `recordings` has their flags, and what they return
folders, stores, layouts, pixels   finding the frames on disk, and converting them
actions, tables, clock             action files; `companions` finds each recording's
masks, mask_rules, mask_import     masks that were made elsewhere
identity, repeats                  recordings that are copies, and frames that repeat
columns, rotations                 the kinds of actions
time_step, splits, episodes        from recordings to episodes
dataset, resume, adding, content   writing, resuming, growing and checking a dataset
sources, replay, exported          from a dataset back to its recordings, and the tables that it exports
"""
