"""The Conveyor data plane: discovers services beside it and moves their records."""

__version__ = "0.3.0"
