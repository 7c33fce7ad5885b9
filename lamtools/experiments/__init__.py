"""What reproduce.py and make_figures.py are made of.

From an experiment to its runs: experiments.py (the table), plan.py (the commands), jobs.py and slurm.py (the launcher).
From runs to a table: records.py (a line for each run), rows.py (their names), tables.py (the pivot), claims.py.
"""
