"""Run a chain of services in a test: no cluster, no sockets, but the real messages.

    assert run_pipeline(orders, priced, save).dead_letters == []

`run_pipeline` has what can be asked for: several sources, virtual time, disorder and crashes.
"""

from conveyor_sdk.testing.pipeline import run_pipeline, run_pipeline_async, source_of
from conveyor_sdk.testing.repeats import NotRepeatable
from conveyor_sdk.testing.results import PIPELINE, DeadLetter, PipelineRun

__all__ = [
    "PIPELINE",
    "DeadLetter",
    "NotRepeatable",
    "PipelineRun",
    "run_pipeline",
    "run_pipeline_async",
    "source_of",
]
