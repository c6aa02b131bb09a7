"""Ready-made sources, transforms and sinks, and the API for writing more."""

from .connector import Connector, ConnectorType, Finding, Settings
from .fields import ByteCount, Count, DurationMs, Flag, Mark, Secret
from .policy import Forbidden, Policy
from .stage import Stage

__all__ = [
    "ByteCount",
    "Connector",
    "ConnectorType",
    "Count",
    "DurationMs",
    "Finding",
    "Flag",
    "Forbidden",
    "Mark",
    "Policy",
    "Secret",
    "Settings",
    "Stage",
]

__version__: str
