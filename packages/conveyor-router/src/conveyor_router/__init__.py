"""The Conveyor control plane: a highly available router node."""

__version__ = "0.4.0"
