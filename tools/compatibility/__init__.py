"""Compatibility checks against recorded releases. `tools/compat.py` is the command."""
