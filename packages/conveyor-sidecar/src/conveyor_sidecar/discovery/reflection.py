"""Identifies the process on a port, using gRPC reflection and `ServiceInfo.Describe`.

Reflection only recognizes a process. `Describe` is authoritative for what it offers, because some
reflection servers list services that are not implemented. A process without `ServiceInfo` is still
reported with the reflection results, because a manifest's `match` may bind it. A process that lists
none of the four service kinds is ignored.

The reflection protocol has two versions with identical messages: `v1` is tried first, then
`v1alpha`. Only `list_services` is requested, so no descriptor is loaded from an untrusted process.
The whole probe has one deadline, and responses have small size limits.

Reflection is called without the local token. A process receives the token only after it has listed
a Conveyor service, so other programs on a scanned port never see it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from dataclasses import dataclass

import grpc
import grpc.aio
from google.protobuf.message import DecodeError
from grpc_reflection.v1alpha import reflection_pb2

from conveyor_registry.model import is_name
from conveyor_sdk.process.channels import open_channel
from conveyor_sdk.process.local_token import ADVICE, bearer
from conveyor_sdk.wire import info_pb2
from conveyor_sidecar.errors import ProbeBusyError, ProbeError, ProbeRejectedError

_PACKAGE = "conveyor.service.v1"
SERVICE_INFO = f"{_PACKAGE}.ServiceInfo"
KIND_OF_GRPC_SERVICE = {
    f"{_PACKAGE}.Source": "source",
    f"{_PACKAGE}.Transform": "transform",
    f"{_PACKAGE}.Sink": "sink",
    f"{_PACKAGE}.Lookup": "lookup",
}
_KIND_OF_NUMBER = {
    info_pb2.KIND_SOURCE: "source",
    info_pb2.KIND_TRANSFORM: "transform",
    info_pb2.KIND_SINK: "sink",
    info_pb2.KIND_LOOKUP: "lookup",
}
_REFLECTION_METHODS = (
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
    "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
)
DESCRIBE_METHOD = f"/{SERVICE_INFO}/Describe"
_SERVICES_MAX = 64
_LABELS_MAX = 64
_PARTITIONS_MAX = 10_000
_PARTITION_CHARACTERS_MAX = 253
_PROBLEM_CHARACTERS_MAX = 1_024
_BUSY = (grpc.StatusCode.RESOURCE_EXHAUSTED, grpc.StatusCode.DEADLINE_EXCEEDED)


@dataclass(frozen=True, slots=True)
class DescribedService:
    """One service of a process, as reported by `Describe`."""

    name: str
    kind: str
    version: str = ""
    labels: tuple[tuple[str, str], ...] = ()
    batch_records_max: int = 0
    batch_bytes_max: int = 0
    concurrency_max: int = 1
    partitions: tuple[str, ...] = ()
    stable_offsets: bool = False
    bounded: bool = False
    idempotent: bool = False
    transactional: bool = False
    push: bool = False
    hears_of_end: bool = False
    call_timeout_ms: int = 0
    prepared_timeout_ms: int = 0
    database: str = ""
    no_partitions: bool = False
    accepts_tables: bool = False
    origin: str = ""
    hears_early: bool = False
    needs_order: bool = False
    needs_partition_order: bool = False
    needs_stable_offsets: bool = False
    database_problem: str = ""
    config_digest: str = ""
    problem: str = ""
    uses_local_paths: bool = False
    takes_ticks: bool = False


@dataclass(frozen=True, slots=True)
class FoundProcess:
    """A local process that offers Conveyor services.

    `services` comes from `Describe`. Without `ServiceInfo` it is empty and only `listed` is known.
    `boot`, if the process reports it, distinguishes it from its successor at the same address.
    """

    endpoint: str
    listed: tuple[str, ...]
    services: tuple[DescribedService, ...] = ()
    described: bool = False
    sdk: str = ""
    boot: str = ""
    connectors: bytes | None = None
    """The serialized `ConnectorOffer`, if the process is a connector host."""

    @property
    def kinds(self) -> tuple[str, ...]:
        """The kinds that reflection lists, in the contract's order."""
        return tuple(kind for name, kind in KIND_OF_GRPC_SERVICE.items() if name in self.listed)


async def identify(
    endpoint: str, deadline_ms: int, ingress: str = "", token: str = ""
) -> FoundProcess:
    """Identify the process at an endpoint, and tell it this sidecar's push address.

    Args:
        endpoint: The address to probe.
        deadline_ms: The deadline for the whole probe.
        ingress: The address at which this sidecar accepts pushes.
        token: The local token, sent only to a Conveyor service.

    Raises:
        ProbeError: The process is not a Conveyor service, or its response was late or invalid.
    """
    # gRPC also uses the minimum backoff as its handshake timeout. It must not expire first, or a
    # slow process would look like a broken one.
    options = {"grpc.enable_retries": 0, "grpc.min_reconnect_backoff_ms": deadline_ms + 500}
    try:
        async with asyncio.timeout(deadline_ms / 1000):
            async with open_channel(endpoint, options) as channel:
                return await _identify(channel, endpoint, ingress, token)
    except TimeoutError as error:
        raise ProbeBusyError(f"{endpoint} did not respond within {deadline_ms} ms") from error


async def _identify(
    channel: grpc.aio.Channel, endpoint: str, ingress: str, token: str
) -> FoundProcess:
    listed = await _list_services(channel, endpoint)
    answer = None
    if SERVICE_INFO in listed:
        answer = await _describe(channel, endpoint, ingress, token)
    found = FoundProcess(endpoint=endpoint, listed=listed)
    if answer is None:
        if not found.kinds:
            raise ProbeError(f"{endpoint} offers no Conveyor service")
        return found
    return FoundProcess(
        endpoint=endpoint,
        listed=listed,
        services=tuple(_service(endpoint, item) for item in answer.services),
        described=True,
        sdk=answer.sdk[:64],
        boot=answer.boot[:64],
        connectors=_offer(endpoint, answer),
    )


async def _list_services(channel: grpc.aio.Channel, endpoint: str) -> tuple[str, ...]:
    for method in _REFLECTION_METHODS:
        # Send the only request together with the call. A later write could hit a call that the
        # server has already ended, and its status would be lost.
        call = channel.unary_stream(
            method,
            request_serializer=reflection_pb2.ServerReflectionRequest.SerializeToString,
            response_deserializer=reflection_pb2.ServerReflectionResponse.FromString,
        )(reflection_pb2.ServerReflectionRequest(list_services="*"))
        try:
            answer = await call.read()
        except grpc.aio.AioRpcError as error:
            if error.code() is grpc.StatusCode.UNIMPLEMENTED:
                continue
            if error.code() is grpc.StatusCode.UNAUTHENTICATED:
                raise ProbeRejectedError(
                    f"{endpoint} requires a token for reflection; if it is a Conveyor service, "
                    "allow reflection without a token"
                ) from None
            raise _failure(f"reflection failed at {endpoint}", error) from error
        finally:
            call.cancel()
        if not isinstance(answer, reflection_pb2.ServerReflectionResponse):
            raise ProbeError(f"{endpoint} ended the reflection stream without a response")
        names = {item.name for item in answer.list_services_response.service}
        return tuple(sorted(names)[:1024])
    raise ProbeError(f"{endpoint} serves gRPC without reflection")


async def _describe(
    channel: grpc.aio.Channel, endpoint: str, ingress: str, token: str
) -> info_pb2.DescribeResponse | None:
    """Call `Describe`. Return None if it is listed but not implemented."""
    call: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(DESCRIBE_METHOD)
    try:
        request = info_pb2.DescribeRequest(ingress=ingress, accepts_no_partitions=True)
        raw = await call(request.SerializeToString(), metadata=bearer(token))
        answer = info_pb2.DescribeResponse.FromString(raw)
    except grpc.aio.AioRpcError as error:
        if error.code() is grpc.StatusCode.UNIMPLEMENTED:
            return None
        if error.code() is grpc.StatusCode.UNAUTHENTICATED:
            fault = "rejects this sidecar's token" if token else "requires a token"
            raise ProbeRejectedError(f"the service at {endpoint} {fault}; {ADVICE}") from None
        raise _failure(f"{endpoint} failed to describe itself", error) from error
    except DecodeError as error:
        raise ProbeError(f"{endpoint} sent an invalid Describe response") from error
    if len(answer.services) > _SERVICES_MAX:
        raise ProbeError(
            f"{endpoint} describes {len(answer.services)} services; the maximum is {_SERVICES_MAX}"
        )
    return answer


def _offer(endpoint: str, answer: info_pb2.DescribeResponse) -> bytes | None:
    """Return a host's offer. Hosts receive secrets, and any local user can listen on a port."""
    if not (answer.HasField("connectors") and endpoint.startswith("unix:")):
        return None
    types = [one for one in answer.connectors.types if is_name(one.name)]
    offer = info_pb2.ConnectorOffer(types=types, labels=answer.connectors.labels)
    return offer.SerializeToString(deterministic=True)


def _service(endpoint: str, item: info_pb2.ServiceDescription) -> DescribedService:
    kind = _KIND_OF_NUMBER.get(item.kind)
    if kind is None:
        raise ProbeError(f"{endpoint} describes service {item.name!r} without a known kind")
    if not is_name(item.name):
        raise ProbeError(
            f"{endpoint} describes a {kind} named {item.name[:80]!r}; a name has 1 to 63 "
            "lower-case letters, digits and hyphens"
        )
    if len(item.labels) > _LABELS_MAX or len(item.partitions) > _PARTITIONS_MAX:
        raise ProbeError(f"{endpoint} describes {item.name!r} with too many labels or partitions")
    if any(len(key) > 63 or len(value) > 256 for key, value in item.labels.items()):
        raise ProbeError(f"{endpoint} describes {item.name!r} with a label that is too long")
    if any(not 0 < len(name) <= _PARTITION_CHARACTERS_MAX for name in item.partitions):
        raise ProbeError(
            f"{endpoint} describes {item.name!r} with an empty or overlong partition name"
        )
    reads = kind == "source" and not item.push
    no_partitions = reads and item.no_partitions and not item.partitions
    return DescribedService(
        name=item.name,
        kind=kind,
        version=item.version[:256],
        labels=tuple(sorted(item.labels.items())),
        batch_records_max=item.batch_records_max,
        batch_bytes_max=item.batch_bytes_max,
        concurrency_max=item.concurrency_max or 1,
        partitions=tuple(item.partitions) or (("0",) if reads and not no_partitions else ()),
        no_partitions=no_partitions,
        stable_offsets=item.stable_offsets,
        bounded=item.bounded,
        idempotent=item.idempotent,
        transactional=item.transactional,
        database=item.database,
        push=item.push,
        accepts_tables=item.accepts_tables and kind in ("transform", "sink"),
        hears_of_end=item.hears_of_end and kind in ("transform", "sink"),
        call_timeout_ms=item.call_timeout.ToMilliseconds() if item.HasField("call_timeout") else 0,
        prepared_timeout_ms=item.prepared_timeout.ToMilliseconds(),
        origin=item.origin if kind == "source" else "",
        hears_early=item.hears_early and kind == "source",
        needs_order=item.needs_order,
        needs_partition_order=item.needs_partition_order,
        needs_stable_offsets=item.needs_stable_offsets,
        database_problem=item.database_problem[:_PROBLEM_CHARACTERS_MAX],
        config_digest=item.config_digest,
        problem=item.problem[:_PROBLEM_CHARACTERS_MAX],
        uses_local_paths=item.uses_local_paths,
        takes_ticks=item.takes_ticks,
    )


def _failure(what: str, error: grpc.aio.AioRpcError) -> ProbeError:
    details = (error.details() or "")[:200]
    # An oversized response has the same status as a server at its concurrency limit.
    busy = error.code() in _BUSY and "larger than max" not in details
    return (ProbeBusyError if busy else ProbeError)(f"{what}: {error.code().name}: {details}")


def connector_host(processes: Iterable[FoundProcess]) -> FoundProcess | None:
    """Return the connector host among the processes. A sidecar uses at most one."""
    hosts = [one for one in processes if one.connectors is not None]
    return min(hosts, key=lambda one: one.endpoint, default=None)
