"""Checkpoints of pipelines: files with positions, and with what transforms remember."""
