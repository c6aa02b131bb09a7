"""Tracks which sidecars, users and routers hold a certificate of this cluster.

`conveyor access` lists them, and `conveyor revoke` rejects a name that is not among them. Each
router tracks the certificates that it issues and those that its callers present. Followers report
theirs to the leader, which records them in the log until they expire.

The records are stored as service checkpoints, which every release can read. A dedicated command
would be proposed without any action by the operator, and would prevent a downgrade of the routers.
Access decisions do not depend on these records, so no call waits for them.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable, Iterator, Mapping
from itertools import chain, islice
from typing import NamedTuple

from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients.identity import IdentityClient
from conveyor_grpc.convert.services import timestamp
from conveyor_grpc.errors import ControlError
from conveyor_grpc.identity.principals import Principal, Role
from conveyor_grpc.wire import identity_pb2 as wire
from conveyor_raft.errors import RaftError
from conveyor_raft.router import RouterCommand, RouterState
from conveyor_raft.router.commands import SaveServiceCheckpoint
from conveyor_raft.router.records import CheckpointKind, CheckpointRecord
from conveyor_raft.transport.certificates import PeerCertificate
from conveyor_router.control_plane import ControlPlane

INTERVAL_S = 2.0
BATCH_MAX = 1_000
UNRECORDED_MAX = 20_000
_OWNER = "conveyor:certificate"
"""A checkpoint's ID is this, followed by the path of the identity."""
_ROLES = frozenset({Role.SIDECAR, Role.OPERATOR, Role.READER})

_log = logging.getLogger(__name__)


class Validity(NamedTuple):
    """The latest start and the latest end among the certificates of one identity."""

    from_ms: int
    until_ms: int

    def merged(self, other: Validity | None) -> Validity:
        """Return the validity of both sets of certificates."""
        return self if other is None else Validity(*map(max, self, other))


_OF_ROUTERS = Validity(0, 1 << 42)
"""A router issues its own certificates, so a former member has access until it is revoked."""


class KnownCertificates:
    """The certificates in the log, and those that this router has seen since."""

    def __init__(self, plane: ControlPlane) -> None:
        self._plane = plane
        self._unrecorded: dict[str, Validity] = {}

    def note(self, principal: Principal, certificate: PeerCertificate) -> None:
        """Remember a certificate that this router issued or was presented with."""
        if principal.role in _ROLES:
            times = (certificate.valid_from, certificate.expires_at)
            self._add(principal.path, Validity(*(round(one * 1000) for one in times)))

    def note_reported(self, certificates: Iterable[wire.SeenCertificate]) -> None:
        """Remember what another router has seen."""
        for one in certificates:
            principal = Principal.of_path(one.identity)
            if principal is not None and principal.role in _ROLES:
                validity = Validity(one.valid_from.ToMilliseconds(), one.expires.ToMilliseconds())
                self._add(one.identity, validity)

    def valid(self, state: RouterState) -> dict[str, Validity]:
        """Return the identities with an unexpired certificate, by path."""
        self._note_callers_and_members()
        found = {path: _validity(record) for path, record in _records(state)}
        for path, validity in self._unrecorded.items():
            found[path] = validity.merged(found.get(path))
        now_ms = self._plane.wall_ms()
        return {path: one for path, one in found.items() if one.until_ms > now_ms}

    async def run(self) -> None:
        """Synchronize periodically, until cancelled."""
        while True:
            await asyncio.sleep(INTERVAL_S)
            try:
                await self.synchronize()
            except (ControlError, RaftError) as error:  # No leader, or an earlier release.
                _log.debug("certificates are not recorded yet; retrying: %s", error)

    async def synchronize(self) -> None:
        """Record new certificates and delete expired ones; on a follower, report new ones."""
        plane = self._plane
        self._note_callers_and_members()
        state, now_ms = await plane.node.state(), plane.wall_ms()
        self._unrecorded = {
            path: one
            for path, one in self._unrecorded.items()
            if one.until_ms > now_ms and not _is_recorded(state, path, one)
        }
        if plane.leading:
            changes = chain(_deletions(state, now_ms), _updates(state, self._unrecorded))
            if commands := tuple(islice(changes, BATCH_MAX)):
                await plane.propose(RouterCommand.Batch(commands=commands))
        elif self._unrecorded and (leader := plane.node.leader_member) and leader.client_address:
            await self._report(leader.client_address)

    async def _report(self, leader: str) -> None:
        seen = [
            wire.SeenCertificate(
                identity=path, valid_from=timestamp(one.from_ms), expires=timestamp(one.until_ms)
            )
            for path, one in islice(self._unrecorded.items(), BATCH_MAX)
        ]
        async with LeaderChannel([leader], security=self._plane.options.security) as channel:
            await IdentityClient(channel).report_certificates(seen)

    def _note_callers_and_members(self) -> None:
        credentials = self._plane.options.credentials
        for caller in () if credentials is None else credentials.recent_callers():
            self.note(caller.principal, caller.certificate)
        for member in self._plane.node.members:
            self._add(Principal(Role.ROUTER, str(member.node_id)).path, _OF_ROUTERS)

    def _add(self, path: str, validity: Validity) -> None:
        if _is_recorded(self._plane.feed.state, path, validity):
            return
        if path in self._unrecorded or len(self._unrecorded) < UNRECORDED_MAX:
            self._unrecorded[path] = validity.merged(self._unrecorded.get(path))


def _records(state: RouterState) -> Iterator[tuple[str, CheckpointRecord]]:
    for record in state.checkpoint_records.values():
        if record.owner_id.startswith(_OWNER):
            yield record.owner_id.removeprefix(_OWNER), record


def _record(state: RouterState, path: str) -> CheckpointRecord | None:
    return state.checkpoint_records.get((CheckpointKind.SERVICE, _OWNER + path, ""))


def _validity(record: CheckpointRecord) -> Validity:
    return Validity(*map(int, record.data.split()))


def _is_recorded(state: RouterState, path: str, validity: Validity) -> bool:
    record = _record(state, path)
    return record is not None and validity.merged(_validity(record)) == _validity(record)


def _deletions(state: RouterState, now_ms: int) -> Iterator[SaveServiceCheckpoint]:
    for _, record in _records(state):
        if _validity(record).until_ms <= now_ms:
            yield SaveServiceCheckpoint(
                service_id=record.owner_id, checkpoint=record.value, data=None
            )


def _updates(state: RouterState, seen: Mapping[str, Validity]) -> Iterator[SaveServiceCheckpoint]:
    for path, validity in seen.items():
        old = _record(state, path)
        yield SaveServiceCheckpoint(
            service_id=_OWNER + path,
            checkpoint=1 if old is None else old.value + 1,
            data=b"%d %d" % validity.merged(None if old is None else _validity(old)),
        )
