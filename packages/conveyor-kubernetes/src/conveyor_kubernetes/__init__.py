"""A controller that manages Conveyor pipelines as Kubernetes custom resources."""

__version__ = "0.4.0"
