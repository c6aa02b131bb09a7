"""Runs the output of `conveyor generate` as processes, with its paths below a directory."""
