"""The `Context` that a handler receives in its `ctx` parameter."""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime

from conveyor_sdk.wire import record_pb2

_log = logging.getLogger("conveyor_sdk.user")


@dataclass(frozen=True, slots=True)
class Context:
    """Information about the current call. Add a `ctx` parameter to a handler to receive it.

    ```python
    @sink(idempotent=True)
    def save(order: dict, ctx: Context) -> None:
        store.put(ctx.record_id.hex(), order)
    ```

    Attributes:
        pipeline: The name of the pipeline.
        stage: The ID of the stage that the service is running for.
        attempt: The delivery attempt for these records at this stage, starting at 1.
        config: The `config` of the service document, overridden by the stage's. For typed values,
            add a `config` parameter to the handler.
        sidecar: The ID of the calling sidecar.
        assignment_term: A number that increases each time the stage is reassigned.
        lineages: The former name of `record_ids`.
        traceparent: The W3C trace context of the call, or an empty string.
        watermark: The pipeline's watermark: every record with an earlier event time has been
            acknowledged, except late records. None until it is known, and in sources.
        incarnation: A number that changes when the pipeline is deleted and applied again, or 0.
        seeks: A number that changes with each seek of this source or an upstream source, or 0.
    """

    pipeline: str
    stage: str
    attempt: int
    config: Mapping[str, str]
    sidecar: str
    assignment_term: int
    lineages: Sequence[bytes] = ()
    traceparent: str = ""
    watermark: datetime | None = None
    incarnation: int = 0
    seeks: int = 0

    @property
    def record_ids(self) -> Sequence[bytes]:
        """A 16-byte ID for each record of the call, in order. Empty for sources.

        A record has the same ID each time it is delivered, so a sink can use the ID as an
        idempotency key.
        """
        return self.lineages

    @property
    def record_id(self) -> bytes:
        """The ID of the current record, in a handler that takes single records.

        Raises:
            AttributeError: The call does not have exactly one record, as in a batch handler or a
                source.
        """
        if len(self.lineages) != 1:
            raise AttributeError(
                "ctx.record_id needs a call with one record, but this call has "
                f"{len(self.lineages)}; use ctx.record_ids"
            )
        return self.lineages[0]

    @property
    def lineage(self) -> bytes:
        """The former name of `record_id`."""
        return self.record_id

    @property
    def log(self) -> logging.LoggerAdapter[logging.Logger]:
        """A logger that adds `pipeline`, `stage` and `trace_id` to each log record."""
        trace = self.traceparent.split("-")
        extra = {
            "pipeline": self.pipeline,
            "stage": self.stage,
            "trace_id": trace[1] if len(trace) > 1 else "",
        }
        return logging.LoggerAdapter(_log, extra)


def context_of(
    call: record_pb2.Call, lineages: Sequence[bytes] = (), traceparent: str = ""
) -> Context:
    """Return the context of a call."""
    return Context(
        pipeline=call.pipeline,
        stage=call.manifest_stage or call.stage,
        attempt=call.attempt or 1,
        config=dict(call.config),
        sidecar=call.sidecar,
        assignment_term=call.assignment_term,
        lineages=lineages,
        traceparent=traceparent,
        watermark=call.watermark.ToDatetime(tzinfo=UTC) if call.HasField("watermark") else None,
        incarnation=call.incarnation,
        seeks=call.seeks,
    )


def with_lineages(context: Context, lineages: Sequence[bytes]) -> Context:
    """Return a copy of `context` for other records of the same call."""
    return Context(
        context.pipeline,
        context.stage,
        context.attempt,
        context.config,
        context.sidecar,
        context.assignment_term,
        lineages,
        context.traceparent,
        context.watermark,
        context.incarnation,
        context.seeks,
    )
