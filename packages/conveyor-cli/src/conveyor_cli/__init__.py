"""The conveyor command: apply, get, describe, status and more."""

__version__ = "0.3.0"
