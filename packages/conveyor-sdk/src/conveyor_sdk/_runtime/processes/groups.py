"""Decides which services of a program share a process, and where each process listens."""

from __future__ import annotations

from collections.abc import Hashable, Mapping, Sequence
from typing import NamedTuple

from conveyor_sdk.destinations.postgresql.database import PostgresDatabase
from conveyor_sdk.destinations.sqlite.database import SqliteDatabase
from conveyor_sdk.errors import ServeError
from conveyor_sdk.handlers.definition import Service
from conveyor_sdk.handlers.push_source import PushSource
from conveyor_sdk.handlers.transactional.database_service import DatabaseService

VARIABLE = "CONVEYOR_PROCESSES"
_PORT_MAX = 65_535

Processes = bool | Sequence[Service | str]
"""The services that get a process of their own: all, none, or those listed."""


class Group(NamedTuple):
    """The services of one process, its host, and the ports that it tries.

    Attributes:
        is_range: Whether the ports are the discovery range, which no process may leave.
    """

    services: Sequence[Service]
    host: str
    ports: Sequence[int]
    is_range: bool = False


def from_environment(environ: Mapping[str, str]) -> Processes:
    """Return the setting in `CONVEYOR_PROCESSES`: a boolean, or names separated by commas."""
    text = environ.get(VARIABLE, "").strip()
    if text.lower() in ("", "false", "0", "no", "off"):
        return False
    return text.lower() in ("true", "1", "yes", "on") or [one.strip() for one in text.split(",")]


def grouped(whole: Group, processes: Processes) -> list[Group]:
    """Divide a program's services. The first group is for the process that is already running.

    Raises:
        ServeError: `processes` names an unknown service, or there are too few ports.
    """
    apart = _names(whole.services, processes)
    own = {_bond(one) for one in whole.services if one.name in apart} - {None}
    members: dict[Hashable, list[Service]] = {None: []}
    for service in whole.services:
        bond = _bond(service)
        members.setdefault(bond if bond in own else None, []).append(service)
    groups = list(filter(None, members.values()))
    if len(groups) <= 1:
        return [whole]
    if whole.host.startswith("unix:"):
        hosts = [whole.host, *(f"{whole.host}-{number + 1}" for number in range(1, len(groups)))]
        return [Group(one, host, whole.ports) for one, host in zip(groups, hosts, strict=True)]
    ports = _ports(whole, len(groups))
    return [Group(one, whole.host, some) for one, some in zip(groups, ports, strict=True)]


def _names(services: Sequence[Service], processes: Processes) -> set[str]:
    served = {one.name for one in services}
    if isinstance(processes, bool):
        return served if processes else set()
    if isinstance(processes, str) or not isinstance(processes, Sequence):
        raise ServeError(f"processes={processes!r}: use True, False or a list of services")
    names = {one.name if isinstance(one, Service) else one for one in processes}
    if unknown := names - served:
        raise ServeError(
            f"cannot give {', '.join(sorted(map(repr, unknown)))} a process: this program serves"
            f" only {', '.join(sorted(served))}. Set processes= or {VARIABLE} to true, or to some"
            " of these names"
        )
    return names


def _bond(service: Service) -> Hashable:
    """Return a value that is equal for services that must stay together; None for the first group.

    Writers of one SQLite file or destination take turns anyway, and a lock within a process is
    faster and fairer than one between processes. Push sources must stop before all other services.
    """
    if isinstance(service, PushSource):
        return None
    if not isinstance(service, DatabaseService) or isinstance(service.database, PostgresDatabase):
        return service
    database = service.database
    return database.path.resolve() if isinstance(database, SqliteDatabase) else database


def _ports(whole: Group, count: int) -> list[Sequence[int]]:
    """Return the ports that each of `count` processes tries."""
    ports, first = whole.ports, whole.ports[0]
    if not whole.is_range and first + count - 1 <= _PORT_MAX:
        return [[first and first + number] for number in range(count)]
    if len(ports) < count:
        raise ServeError(
            f"{count} processes need {count} ports, but only {first} to {ports[-1]} are available;"
            " list fewer services in processes=, or widen the range DISCOVERY_START_PORT to"
            " DISCOVERY_END_PORT for both the service and the sidecar"
        )
    return [ports] * count
