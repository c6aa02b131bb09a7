"""The settings of the `http` source and sink."""

from __future__ import annotations

from typing import Annotated, Literal, Self

from pydantic import Field, field_validator, model_validator

from conveyor_connectors.fields import ByteCount, Count, DurationMs, Flag, Mark
from conveyor_connectors.http.paging import Cursor, Paging
from conveyor_connectors.http.signatures import Signature
from conveyor_connectors.shared.http.settings import ClientSettings, HeaderName, Url
from conveyor_registry.model.names import split_endpoint
from conveyor_registry.model.units import Within

_POLLING_ONLY = {"parameters", "paging", "cursor", "interval_ms", "headers", "auth", "ca"}
_WEBHOOKS_ONLY = {"path", "signature", "copy_headers", "max_body", "raw"}


class SourceSettings(ClientSettings):
    """The settings of the `http` source."""

    url: Annotated[Url | None, Mark.ADDRESS, Mark.ORIGIN] = None
    """The URL to poll. Give either `url` or `listen`."""
    parameters: dict[str, str] = Field(default_factory=dict)
    """Query parameters to add to `url`, such as the page size. Put those that select the input in
    `url`, because a change here keeps the stored cursor.
    """
    paging: Paging | None = None
    """How to request further pages. If unset, each poll is one request."""
    cursor: Cursor | None = None
    """How to request only new records. If unset, each poll emits all records again."""
    interval_ms: Annotated[DurationMs, Within("10ms", "7d")] | None = None
    """The pause between polls. If unset, the source finishes after one poll."""
    listen: Annotated[str | None, Mark.ADDRESS] = None
    """The address on which to receive webhooks, as `HOST:PORT`. It serves plain HTTP, so put a
    proxy with TLS in front of it.
    """
    path: Annotated[str, Field(pattern=r"^/[^{}?#\s]*$")] = "/"
    """The path that accepts POST and PUT requests."""
    signature: Signature | None = None
    """Rejects webhooks that are not signed with a shared secret."""
    copy_headers: tuple[HeaderName, ...] = ()
    """Request headers to copy to the records of a webhook, with their names in lower case."""
    max_body: Annotated[ByteCount, Within("1KiB", "64MiB"), Mark.ADVANCED] = 1 << 20
    """The size limit of a webhook's body. A larger request gets status 413."""
    raw: Annotated[Flag, Mark.ADVANCED] = False
    """Emit a webhook's body unchanged as one record, instead of parsing it as JSON."""
    records: str = ""
    """The field of the body that holds the records, such as `data.items`. Defaults to the whole
    body. Each element of an array becomes a record.
    """
    key: str | None = None
    """The field that holds a record's key."""
    event_time: str | None = None
    """The field that holds a record's event time: ISO 8601 with an offset, or Unix seconds."""

    @field_validator("listen")
    @classmethod
    def _check_listen(cls, address: str | None) -> str | None:
        if address is not None and not split_endpoint(address)[1]:
            raise ValueError("listen needs a port other than 0")
        return address

    @model_validator(mode="after")
    def _check_mode(self) -> Self:
        if (self.url is None) == (self.listen is None):
            raise ValueError("give either url, to poll an API, or listen, to receive webhooks")
        other, needed = (_WEBHOOKS_ONLY, "listen") if self.url else (_POLLING_ONLY, "url")
        for name in sorted(other & self.model_fields_set):
            raise ValueError(f"{type(self).model_fields[name].alias} applies only with {needed}")
        if self.raw and (self.records or self.key or self.event_time):
            raise ValueError("records, key and eventTime do not apply with raw")
        return self


Action = Literal["accept", "wait", "retry", "reject"]
_WAITS = frozenset({401, 403, 404, 405, 407, 408, 429, 502, 503, 504})


class SinkSettings(ClientSettings):
    """The settings of the `http` sink."""

    url: Annotated[Url, Mark.ADDRESS]
    """The endpoint."""
    method: Literal["POST", "PUT", "PATCH"] = "POST"
    """The request method."""
    format: Literal["record", "array", "jsonl"] = "record"
    """The body: one record unchanged, or several as a JSON array or as JSON lines."""
    batch_size: Annotated[Count, Field(ge=1, le=10_000)] = 100
    """With `array` or `jsonl`, the maximum number of records per request."""
    concurrency: Annotated[Count, Field(ge=1, le=256)] = 4
    """The maximum number of requests in flight."""
    idempotent: Flag = False
    """Declares that the endpoint ignores a request whose idempotency key it has seen, which allows
    `effectively-once` delivery. It needs `format: record`, because batches can be regrouped.
    """
    idempotency_header: Annotated[HeaderName, Mark.ADVANCED] = "Idempotency-Key"
    """The header that carries the record ID, or for a batch a digest of its record IDs."""
    statuses: Annotated[dict[Annotated[Count, Field(ge=200, le=599)], Action], Mark.ADVANCED] = (
        Field(default_factory=dict)
    )
    """Overrides what a status code means, as in `{409: accept, 404: reject}`."""

    @model_validator(mode="after")
    def _check_idempotent(self) -> Self:
        if self.idempotent and self.format != "record":
            raise ValueError("idempotent needs format: record")
        return self

    def action_for(self, status: int) -> Action:
        """Return what a response means for its records."""
        if status in self.statuses:
            return self.statuses[status]
        if 200 <= status < 300:
            return "accept"
        if status in _WAITS or status < 400:
            return "wait"
        return "retry" if status >= 500 else "reject"
