"""The `conveyor` command."""

__version__ = "0.4.0"
