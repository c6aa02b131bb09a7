"""The Conveyor data plane: discovers local services and moves their records."""

__version__ = "0.4.0"
