"""Tables and figures of finished runs, for make_figures.py."""
