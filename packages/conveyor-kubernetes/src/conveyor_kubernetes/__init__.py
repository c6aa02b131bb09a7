"""Conveyor's pipelines as resources of Kubernetes."""

__version__ = "0.3.0"
