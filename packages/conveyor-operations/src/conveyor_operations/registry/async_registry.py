"""The registry client for asyncio."""

from __future__ import annotations

import asyncio
import re
import socket
from collections.abc import AsyncGenerator, Mapping, Sequence
from typing import Self

from pydantic import TypeAdapter, ValidationError

from conveyor_grpc.channel import split_endpoints
from conveyor_grpc.convert.groups import GroupDescription, group_description
from conveyor_grpc.convert.registered_services import registered_service
from conveyor_grpc.convert.services import KIND_OF_TYPE, duration
from conveyor_grpc.wire import groups_pb2, registry_pb2
from conveyor_grpc.wire.groups_pb2_grpc import ConsumerGroupsStub
from conveyor_grpc.wire.registry_pb2_grpc import RegistryServiceStub
from conveyor_operations.connection import default_endpoints
from conveyor_operations.defaults import DEFAULT_TIMEOUT_S
from conveyor_operations.errors import RejectedError
from conveyor_operations.registry.discovery import Discovery, ServiceChanges, watch
from conveyor_operations.registry.member import AsyncMember, checked_offsets
from conveyor_operations.registry.registration import AsyncRegistration
from conveyor_operations.registry.session import Session, milliseconds
from conveyor_raft.router.parts import PARTITIONS_MAX, Name
from conveyor_registry import RegisteredService, ServiceType
from conveyor_sdk.wire.info_pb2 import ServiceDescription


class AsyncRegistry:
    """Registers and discovers services, and joins consumer groups, from asyncio code.

    The client renews its leases and its certificate in the background until it is closed. Failures
    raise a subclass of `conveyor_operations.OperationError`.

    ```python
    async with AsyncRegistry() as registry:
        await registry.register("prices", "10.0.0.1:8000")
        await serve()
    ```

    Args:
        endpoints: Router addresses, with the defaults of `conveyor_operations.AsyncClient`.
        namespace: The namespace of all services and groups. It defaults to that of the certificate
            from `conveyor login`, and then to `default`.
        timeout: The timeout of each request in seconds, including its retries.
    """

    def __init__(
        self,
        endpoints: str | Sequence[str] | None = None,
        *,
        namespace: str | None = None,
        timeout: float = DEFAULT_TIMEOUT_S,
    ) -> None:
        given = default_endpoints() if endpoints is None else endpoints
        try:
            routers = split_endpoints(given if isinstance(given, str) else ",".join(given))
        except ValueError as error:
            raise RejectedError(str(error)) from None
        self._session = Session(routers, namespace, timeout)
        self._discoveries: dict[bytes, Discovery] = {}
        self._discovering = asyncio.Lock()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Deregister all instances, leave all groups, end all watches and disconnect."""
        await self._session.close()

    async def register(
        self,
        name: str,
        endpoint: str,
        *,
        labels: Mapping[str, str] | None = None,
        lease: float = 15.0,
        service_id: str | None = None,
        service_type: ServiceType = ServiceType.LOOKUP,
    ) -> AsyncRegistration:
        """Register an instance of a service, and keep it registered.

        Args:
            name: The service's name, which its instances share.
            endpoint: The `HOST:PORT` at which clients reach this instance, with any protocol.
            labels: Labels to select by. `LoadBalancer` reads `weight` and `zone`.
            lease: The seconds without a heartbeat after which the instance is unhealthy.
            service_id: An ID that is unique in the cluster. The default is
                `NAME.NAMESPACE@ENDPOINT`, so a restarted instance replaces its old entry.
            service_type: The kind that listings show.
        """
        try:
            TypeAdapter(Name).validate_python(name)
        except ValidationError:
            raise RejectedError(
                f"invalid service name {name!r:.80}; use up to 63 letters, digits and . _ -"
            ) from None
        namespace = self._session.namespace
        request = registry_pb2.RegisterRequest(
            service_id=service_id or f"{name}.{namespace}@{re.sub(r'[][]', '', endpoint)}",
            description=ServiceDescription(
                name=name, kind=KIND_OF_TYPE[service_type], labels=_checked(labels)
            ),
            endpoint=endpoint,
            lease=duration(milliseconds("lease", lease)),
            namespace=namespace,
        )
        registration = AsyncRegistration(self._session, request)
        await registration._start()
        return registration

    async def services(
        self, name: str = "", *, labels: Mapping[str, str] | None = None, healthy: bool = False
    ) -> list[RegisteredService]:
        """Ask the leader for the instances that match all given filters, sorted by ID."""
        request = registry_pb2.ListServicesRequest(
            name=name,
            labels=_checked(labels),
            healthy_only=healthy,
            namespace_filter=self._session.namespace,
        )
        listed = await self._session.call(
            lambda one: RegistryServiceStub(one).ListServices, request
        )
        # Routers before 0.3.0 ignore the filter.
        return [
            registered_service(one)
            for one in listed.services
            if one.namespace == request.namespace_filter
        ]

    async def discover(
        self, name: str = "", *, labels: Mapping[str, str] | None = None
    ) -> Discovery:
        """Return a local list of instances that stays current. Equal calls share one list."""
        request = self._watch_request(name, labels, None)
        key = request.SerializeToString(deterministic=True)
        if key not in self._discoveries:
            async with self._discovering:
                if key not in self._discoveries:
                    discovery = Discovery(self._session, request)
                    await discovery._start()
                    self._discoveries[key] = discovery
        return self._discoveries[key]

    def watch(
        self, name: str = "", *, labels: Mapping[str, str] | None = None, since: int | None = None
    ) -> AsyncGenerator[ServiceChanges]:
        """Yield the changes to the matching instances, and reconnect after router failures.

        Args:
            name: The service's name, or an empty string for all services.
            labels: Labels that must all match.
            since: The last `revision` of an earlier watch with the same filters. Without it, the
                first item is the complete list.
        """
        return watch(self._session, self._watch_request(name, labels, since))

    async def join(
        self,
        group: str,
        partitions: Sequence[str] | int = (),
        *,
        name: str | None = None,
        lease: float = 15.0,
        revoke_timeout: float = 300.0,
    ) -> AsyncMember:
        """Join a consumer group, and create it if it is new.

        Args:
            group: The group's name.
            partitions: The names of the partitions, or their number for `"0"`, `"1"` and so on.
                Names that are new to the group are added, and none are removed.
            name: The start of the member's ID. The default is the host name.
            lease: The seconds without a heartbeat after which the partitions are reassigned.
            revoke_timeout: The seconds that this member may take to release a revoked partition
                before it is evicted. Releasing takes two polls.
        """
        request = groups_pb2.JoinMemberRequest(
            namespace=self._session.namespace,
            group_id=group,
            partitions=_partition_names(partitions),
            lease=duration(milliseconds("lease", lease)),
            revoke_timeout=duration(milliseconds("revoke_timeout", revoke_timeout)),
        )
        host = "-".join(re.findall(r"[A-Za-z0-9]+", socket.gethostname()))
        member = AsyncMember(self._session, request, name or host or "member")
        await member._start()
        return member

    async def group(self, group: str) -> GroupDescription:
        """Return a group's generation, members and offsets.

        Raises:
            MissingError: No member has ever joined the group.
        """
        request = groups_pb2.DescribeGroupRequest(namespace=self._session.namespace, group_id=group)
        return group_description(
            await self._session.call(lambda one: ConsumerGroupsStub(one).DescribeGroup, request)
        )

    async def reset_offsets(
        self, group: str, offsets: Mapping[str, int | None], *, generation: int | None = None
    ) -> GroupDescription:
        """Move offsets of a group without members in either direction, and return the result.

        Args:
            group: The group's name.
            offsets: The new offsets, or None to delete one. Other partitions are unchanged.
            generation: Reset only if the group is still at this generation.

        Raises:
            FencedError: The group has changed since `generation`.
            RejectedError: The group has members, or lacks one of the partitions.
            UnavailableError: The reset may or may not have been stored. Read the group.
        """
        checked = checked_offsets({name: 0 if at is None else at for name, at in offsets.items()})
        request = groups_pb2.ResetOffsetsRequest(
            namespace=self._session.namespace,
            group_id=group,
            generation=(await self.group(group)).generation if generation is None else generation,
            offsets={name: at for name, at in checked.items() if offsets[name] is not None},
            deleted=[name for name, at in offsets.items() if at is None],
        )
        return group_description(
            await self._session.call(
                lambda one: ConsumerGroupsStub(one).ResetOffsets, request, repeatable=False
            )
        )

    def _watch_request(
        self, name: str, labels: Mapping[str, str] | None, since: int | None
    ) -> registry_pb2.WatchServicesRequest:
        return registry_pb2.WatchServicesRequest(
            namespace=self._session.namespace, name=name, labels=_checked(labels), since=since
        )


def _checked(labels: Mapping[str, str] | None) -> dict[str, str]:
    given = dict(labels or {})
    if not all(isinstance(one, str) for one in (*given, *given.values())):
        raise RejectedError(f"label names and values must be strings: {given!r:.200}")
    return given


def _partition_names(partitions: Sequence[str] | int) -> list[str]:
    if isinstance(partitions, int):
        if 0 < partitions <= PARTITIONS_MAX:
            return list(map(str, range(partitions)))
    elif not isinstance(partitions, str):
        names = list(partitions)
        if all(isinstance(one, str) for one in names):
            return names
    raise RejectedError(
        f"partitions must be a list of strings or a number from 1 to {PARTITIONS_MAX:,}, not "
        f"{partitions!r:.80}"
    )
