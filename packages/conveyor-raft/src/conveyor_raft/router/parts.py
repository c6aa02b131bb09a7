"""The components of router commands, and their size limits.

A command comes from the network and ends up in every node's log and memory. Every string, list and
number therefore has a bound, which is checked once when the command is created.
"""

from __future__ import annotations

import re
from typing import Annotated, Literal

from pydantic import (
    AfterValidator,
    BaseModel,
    ConfigDict,
    Field,
    ValidationInfo,
    field_validator,
)
from pydantic_core import PydanticCustomError

from conveyor_raft.router.records import ONE_OBJECT, ServiceHealth, ServiceType

BATCH_MAX = 4_096
DOCUMENT_BYTES_MAX = 256 * 1024
PART_BYTES_MAX = 512 * 1024
POSITION_BYTES_MAX = 1_024
CUTS_MAX = 1_024
CHECKPOINT_BYTES_MAX = 64 * 1024
PARTITIONS_MAX = 10_000
MEMBERS_MAX = 4_096
SERVICES_PER_SIDECAR_MAX = 1_024
CONNECTORS_MAX = 256
_ENDPOINT = re.compile(
    r"(\[[0-9A-Fa-f:.]+\]|[^\s:/\[\]]+):[0-9]{1,5}|unix:(/[A-Za-z0-9._-]+){1,16}"
)


def _check_endpoint(text: str) -> str:
    if not _ENDPOINT.fullmatch(text):
        raise PydanticCustomError(
            "endpoint", "{text} is not host:port or unix:/path", {"text": repr(text[:80])}
        )
    return text


Id = Annotated[str, Field(pattern=r"^[A-Za-z0-9]([A-Za-z0-9._:/@-]{0,189}[A-Za-z0-9])?$")]
"""Up to 191 characters (three joined names): letters, digits and, inside, `. _ : / @ -`."""
_NAME = r"^[A-Za-z0-9]([A-Za-z0-9._-]{0,61}[A-Za-z0-9])?$"
_IS_NAME = re.compile(_NAME.replace("$", r"\Z"))
Name = Annotated[str, Field(pattern=_NAME)]
"""A name of at most 63 characters."""
OptionalId = Annotated[
    str, Field(pattern=r"^([A-Za-z0-9]([A-Za-z0-9._:/@-]{0,189}[A-Za-z0-9])?)?$")
]
GroupKey = Annotated[
    str,
    Field(pattern=rf"^({_NAME[1:-1]}~)?[A-Za-z0-9]([A-Za-z0-9._:/@-]{{0,189}}[A-Za-z0-9])?$"),
]
"""A consumer group's `Id`, after `NAMESPACE~` unless it is in the default namespace."""
PartitionName = Annotated[str, Field(min_length=1, max_length=253)]
Endpoint = Annotated[str, Field(max_length=300), AfterValidator(_check_endpoint)]
"""`host:port` with an IPv6 host in brackets, or a service's socket as `unix:/path`."""
Reason = Annotated[str, Field(max_length=1_024)]
Text = Annotated[str, Field(max_length=256)]
Labels = Annotated[
    dict[Annotated[str, Field(min_length=1, max_length=63)], Text], Field(max_length=64)
]
Count = Annotated[int, Field(ge=0, lt=1 << 63)]
LeaseMs = Annotated[int, Field(ge=1_000, le=3_600_000)]
Document = Annotated[bytes, Field(min_length=2, max_length=DOCUMENT_BYTES_MAX)]
Digest = Annotated[str, Field(min_length=1, max_length=128)]

Fingerprint = Annotated[str, Field(pattern=r"^[0-9a-f]{32}$")]
"""A digest of 16 bytes, in hexadecimal."""


class Part(BaseModel):
    """An immutable part of a command that rejects unknown fields."""

    model_config = ConfigDict(
        frozen=True, extra="forbid", ser_json_bytes="base64", val_json_bytes="base64"
    )


class OfPipeline(Part):
    """The base of commands that concern one pipeline."""

    pipeline_id: Id


class ServiceOffer(Part):
    """A service as its process describes it, without the registration data."""

    service_id: Id
    service_type: ServiceType
    endpoint: Endpoint
    service_name: Annotated[Name | Literal[""], Field(validate_default=True)] = ""
    """Defaults to the service ID."""
    namespace: Name = "default"
    version: Text = ""
    labels: Labels = Field(default_factory=dict)
    group_id: OptionalId = ""
    grpc_services: Annotated[tuple[Text, ...], Field(max_length=256)] = ()
    partitions: Annotated[
        tuple[PartitionName, ...], Field(max_length=PARTITIONS_MAX), ONE_OBJECT
    ] = ()
    stable_offsets: bool = False
    bounded: bool = False
    idempotent: bool = False
    transactional: bool = False
    prepared_timeout_ms: Count = 0
    database: Text = ""
    accepts_tables: bool = False
    no_partitions: bool = False
    origin: Text = ""
    hears_early: bool = False
    hears_of_end: bool = False
    needs_order: bool = False
    needs_partition_order: bool = False
    needs_stable_offsets: bool = False
    config_digest: Text = ""
    problem: Reason = ""
    database_problem: Reason = ""
    uses_local_paths: bool = False
    takes_ticks: bool = False
    push: bool = False
    concurrency_max: Count = 0
    batch_records_max: Count = 0
    batch_bytes_max: Count = 0
    call_timeout_ms: Count = 0
    described: bool = True
    health: ServiceHealth = ServiceHealth.HEALTHY
    health_reason: Reason = ""

    @field_validator("service_name")
    @classmethod
    def _name_it(cls, name: str, info: ValidationInfo) -> str:
        name = name or info.data.get("service_id", "")
        if name and not _IS_NAME.match(name):  # An ID allows more characters than a name.
            raise PydanticCustomError("name", "{text} is not a name", {"text": repr(name[:80])})
        return name


class OfferedConnector(Part):
    """One type of connector that a host offers. See `ConnectorRecord`."""

    name: Text
    kind: ServiceType
    problem: Reason = ""


class HostOffer(Part):
    """A connector host as it describes itself."""

    connectors: Annotated[tuple[OfferedConnector, ...], Field(max_length=CONNECTORS_MAX)] = ()
    labels: Labels = Field(default_factory=dict)


class StageSlot(Part):
    """One stage instance to assign. `service_id` is empty for a static endpoint."""

    stage: Name
    index: Annotated[int, Field(ge=0, lt=1 << 16)] = 0
    service_id: OptionalId = ""
    endpoint: Endpoint | Literal[""] = ""
    """Defaults to the endpoint of the registered service."""


class PartitionSlot(Part):
    """One source partition to assign to the instance `index`, or to release if None."""

    partition: PartitionName
    index: Annotated[int, Field(ge=0, lt=1 << 16)] | None
    bounded: bool = False

    @classmethod
    def of_recorded(cls, partition: str, index: int | None, *, bounded: bool) -> PartitionSlot:
        """Create a slot without validation, from values that are already in the state.

        A plan can create ten thousand slots, and validation is most of their cost.
        """
        slot = cls.__new__(cls)
        values = {"partition": partition, "index": index, "bounded": bounded}
        _set(slot, "__dict__", values)
        _set(slot, "__pydantic_fields_set__", _SLOT_FIELDS)
        _set(slot, "__pydantic_extra__", None)
        _set(slot, "__pydantic_private__", None)
        return slot


_set = object.__setattr__
"""Sets an attribute on a frozen model."""
_SLOT_FIELDS = {*PartitionSlot.model_fields}
"""Shared by all slots, because a frozen model never modifies it."""


class PositionCommit(Part):
    """A commit of one partition's position. See `PositionRecord`."""

    pipeline_id: Id
    stage: Name
    partition: PartitionName
    term: Count
    ordinal: Count
    position: Annotated[bytes, Field(max_length=POSITION_BYTES_MAX)] | None = None
    finished: bool = False
    cuts: Annotated[tuple[tuple[Count, Count], ...], Field(max_length=CUTS_MAX)] = ()
    """Added to the recorded cuts."""
    cut_horizon: Count = 0


class PartitionSeek(Part):
    """The position and ordinal to resume a partition at. None means the beginning."""

    partition: PartitionName
    position: Annotated[bytes, Field(max_length=POSITION_BYTES_MAX)] | None = None
    ordinal: Count = 0


class PoisonousRecord(Part):
    """A record that crashes the service of a stage, identified by its fingerprint."""

    stage: Name
    fingerprint: Fingerprint
    size: Count
    """The record's size in a frame, in bytes."""
    reason: Reason = ""


class LeaseRenewal(Part):
    """The time of the last heartbeat from a service or sidecar."""

    id: Id
    at_ms: Count


class Expiry(Part):
    """The expiry of one registration, which does not affect a later one."""

    id: Id
    registered_revision: Count
    reason: Reason = ""


class MemberPartitions(Part):
    """The partitions assigned to one member of a group."""

    member_id: Id
    partitions: Annotated[tuple[Annotated[int, Field(ge=0)], ...], Field(max_length=PARTITIONS_MAX)]
    revoking: Annotated[tuple[Count, ...], Field(max_length=PARTITIONS_MAX)] = ()
    """Those of `partitions` that the member must release."""
