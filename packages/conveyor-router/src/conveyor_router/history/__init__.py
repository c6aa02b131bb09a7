"""The last day of each pipeline: figures, manifest versions and failovers."""
