"""Run services as a pipeline in a test, with real messages but no cluster or sockets.

```python
assert run_pipeline(orders, priced, save).dead_letters == []
```

`run_pipeline` also supports manifests, several sources, virtual time, disorder and crashes.
"""

from conveyor_sdk.testing.fixtures import source_of
from conveyor_sdk.testing.pipeline import run_pipeline, run_pipeline_async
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
