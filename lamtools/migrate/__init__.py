"""Converts what earlier releases stored. No method needs it.

legacy.py   `import_data.py legacy`: converts datasets and runs of the oldest formats
replay.py   recovers the frame numbers of imports that did not store them
"""
