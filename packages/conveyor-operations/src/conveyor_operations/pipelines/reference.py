"""The qualified name of a pipeline."""

from __future__ import annotations

from dataclasses import dataclass

from conveyor_operations.errors import RejectedError
from conveyor_registry.model import DEFAULT_NAMESPACE


@dataclass(frozen=True, slots=True)
class PipelineRef:
    """A pipeline's namespace and name. `str()` returns `NAMESPACE/NAME`."""

    namespace: str
    name: str

    @classmethod
    def parse(cls, pipeline: str | PipelineRef) -> PipelineRef:
        """Parse `NAMESPACE/NAME`, or `NAME` for a pipeline in the default namespace.

        Raises:
            RejectedError: The string has neither form.
        """
        if isinstance(pipeline, PipelineRef):
            return pipeline
        *namespace, name = parts = pipeline.split("/")
        if len(parts) > 2 or not all(parts):
            raise RejectedError(f"{pipeline!r} is not a valid name: use NAME or NAMESPACE/NAME")
        return cls(namespace[0] if namespace else DEFAULT_NAMESPACE, name)

    def __str__(self) -> str:
        return f"{self.namespace}/{self.name}"
