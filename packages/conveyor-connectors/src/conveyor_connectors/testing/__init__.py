"""Test a connector against its real system, without a cluster.

Subclass `SourceConformance`, `PushConformance`, `SinkConformance` or `TransformConformance` to run
the conformance scenarios with pytest. For your own tests, use `read_source`, `write_sink` and
`run_transform`, or `Sidecar` for several steps. All of them block, so call them from plain tests.
"""

from conveyor_connectors.testing.conformance import (
    PushConformance,
    SinkConformance,
    SourceConformance,
    TransformConformance,
)
from conveyor_connectors.testing.place import Place
from conveyor_connectors.testing.results import DeadLetter, Result, Stopped, Waiting
from conveyor_connectors.testing.shortcuts import read_source, run_transform, write_sink
from conveyor_connectors.testing.sidecar import Sidecar

__all__ = [
    "DeadLetter",
    "Place",
    "PushConformance",
    "Result",
    "Sidecar",
    "SinkConformance",
    "SourceConformance",
    "Stopped",
    "TransformConformance",
    "Waiting",
    "read_source",
    "run_transform",
    "write_sink",
]
