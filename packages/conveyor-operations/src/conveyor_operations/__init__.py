"""Operate a Conveyor cluster from Python."""

__version__ = "0.3.0"
