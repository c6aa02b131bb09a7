"""Whole pipelines in Conveyor and in other tools; see `jobs.py`."""
