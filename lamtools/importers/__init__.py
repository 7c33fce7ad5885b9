"""The stages of import_data.py.

videos, lerobot, arrays, authors   a reader for each source; `recordings` has their flags, and what they return
folders, stores, layouts, pixels   finding the frames on disk, and converting them
actions, tables, clock             action files; `companions` finds each recording's
masks, mask_rules, mask_import     masks that were made elsewhere
identity, columns, episodes        from recordings to episodes: copies, the kinds of actions, the time step, the splits
dataset, resume, adding, content   writing, resuming, growing and checking a dataset
sources                            from a dataset back to its recordings
"""
