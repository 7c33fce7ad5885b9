"""Converts what earlier releases stored. No method needs it.

early_runs.py  decides whether a run from before 0.43.0 may load with today's script
legacy.py      `import_data.py legacy`: converts datasets and runs of the oldest formats
"""
