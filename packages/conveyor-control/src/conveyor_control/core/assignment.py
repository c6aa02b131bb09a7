"""The assignment snapshot: the owner of each vnode, and the handovers in progress.

A cluster's work is divided into a fixed number of vnodes, many more than it has nodes, and each
vnode has one owner. Only the newest snapshot is in effect. It is self-contained, so a new leader or
a restarted node needs nothing else.

A vnode moves in two steps, each of which is a snapshot:

1. *Draining*: `vnodes` has the future owners, and `previous` has the current owners of the moving
vnodes. Those nodes stop consuming input for them, finish their in-flight work, and acknowledge the
version.
2. *Stable*: `vnodes` has the owners, and `previous` has the nodes that last held the state of the
moved vnodes. The new owners restore that state and acknowledge. Until then, the state must be
retained.

Each vnode has a term, which increases whenever its owner changes and serves as a fencing token. A
receiver of an owner's writes rejects a lower term than it has seen for that vnode. An owner that
finds a different term on one of its vnodes has missed another node's ownership, and restores the
vnode from scratch.

This module performs no I/O.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field

from conveyor_control.core.stored_format import NewerRelease
from conveyor_control.members import NODE_ID_MAX, UNASSIGNED, NodeId

FORMAT = 1


@dataclass(frozen=True, slots=True)
class AssignmentSnapshot:
    """One version of the assignment of vnodes to nodes. Equality ignores the timestamp."""

    version: int = 0
    vnodes: Mapping[int, NodeId] = field(default_factory=dict)
    updated_at_ms: int = field(default=0, compare=False)
    """When the snapshot was stored, for information only. 0 until then."""
    draining: bool = False
    previous: Mapping[int, NodeId] = field(default_factory=dict)
    token: int = 0
    """The fencing token of the leader that wrote it."""
    terms: Mapping[int, int] = field(default_factory=dict)
    """The version in which each vnode got its current owner. Defaults to this version."""

    @classmethod
    def empty(cls) -> AssignmentSnapshot:
        """Return version 0, which precedes the first assignment."""
        return cls()

    def next(
        self,
        vnodes: Mapping[int, NodeId],
        *,
        draining: bool = False,
        unsettled: Mapping[int, NodeId] | None = None,
        token: int = 0,
    ) -> AssignmentSnapshot:
        """Return the successor snapshot. The token is not inherited; pass the writer's.

        `unsettled` has the vnodes that moved earlier and whose new owners have not acknowledged
        them.
        """
        version, before = self.version + 1, self.owners
        previous = {v: before.get(v, UNASSIGNED) for v in vnodes if vnodes[v] != before.get(v)}
        terms = {v: self.term(v) if draining or v not in previous else version for v in vnodes}
        return AssignmentSnapshot(
            version,
            vnodes,
            draining=draining,
            previous=previous | dict(unsettled or {}),
            token=token,
            terms=terms,
        )

    def term(self, vnode: int) -> int:
        """Return the term of a vnode's current owner."""
        return self.terms.get(vnode, self.version)

    def owned_by(self, node: NodeId) -> dict[int, int]:
        """Return the vnodes that a node currently owns, with their terms."""
        return {vnode: self.term(vnode) for vnode, owner in self.owners.items() if owner == node}

    @staticmethod
    def vnodes_from_vec(owners: Sequence[NodeId]) -> dict[int, NodeId]:
        """Convert a list of owners to a mapping from vnode to owner."""
        return dict(enumerate(owners))

    def to_vnode_vec(self, count: int) -> list[NodeId]:
        """Return the owners of the first `count` vnodes, with `UNASSIGNED` for gaps."""
        return [self.vnodes.get(vnode, UNASSIGNED) for vnode in range(count)]

    @property
    def owners(self) -> Mapping[int, NodeId]:
        """The current owner of each vnode. While draining, nothing has moved yet."""
        return {**self.vnodes, **self.previous} if self.draining else self.vnodes

    @property
    def participants(self) -> frozenset[NodeId]:
        """The nodes that own a vnode, and so take part in each checkpoint, even if leaving."""
        return frozenset(self.owners.values()) - {UNASSIGNED}

    @property
    def awaited(self) -> frozenset[NodeId]:
        """The nodes that must acknowledge: the old owners while draining, else the new ones."""
        nodes = self.previous.values() if self.draining else map(self.vnodes.get, self.previous)
        return frozenset(node for node in nodes if node)

    def unsettled(self, acknowledged: Collection[NodeId]) -> dict[int, NodeId]:
        """Return the moved vnodes that are not yet acknowledged, with their previous owners."""
        return {
            vnode: node
            for vnode, node in self.previous.items()
            if self.vnodes.get(vnode) not in acknowledged
        }

    def released(self, node: NodeId, acknowledged: Collection[NodeId]) -> bool:
        """Return whether a node may leave: it owns nothing, and its state is handed over."""
        unsettled = self.unsettled(acknowledged).values()
        return node not in self.participants and node not in unsettled

    def to_json(self, writer: str = "") -> bytes:
        """Serialise the snapshot. `writer` distinguishes equal snapshots of two writers."""
        fields = {
            "format": FORMAT,
            "version": self.version,
            "vnodes": _texts(self.vnodes),
            "updated_at_ms": self.updated_at_ms,
            "draining": self.draining,
            "previous": _texts(self.previous),
            "token": self.token,
            "terms": _texts(self.terms),
            "writer": writer,
        }
        return json.dumps(fields, separators=(",", ":")).encode()

    @classmethod
    def from_json(cls, body: bytes) -> AssignmentSnapshot:
        """Parse a stored snapshot, using defaults for fields that older releases omit.

        Raises:
            NewerRelease: This release does not know the format.
            ValueError: The snapshot is damaged or foreign.
        """
        fields = json.loads(body)
        if not isinstance(fields, dict):
            raise ValueError("it is not a JSON object")
        if _number(fields, "format", FORMAT) > FORMAT:
            raise NewerRelease
        draining = fields.get("draining", False)
        if not isinstance(draining, bool):
            raise ValueError("`draining` is neither true nor false")
        vnodes = _numbers(fields.get("vnodes"), "vnodes")
        previous = _numbers(fields.get("previous", {}), "previous")
        if not previous.keys() <= vnodes.keys():
            raise ValueError("`previous` has vnodes that `vnodes` does not have")
        return cls(
            version=_number(fields, "version"),
            vnodes=vnodes,
            updated_at_ms=_number(fields, "updated_at_ms", 0),
            draining=draining,
            previous=previous,
            token=_number(fields, "token", 0),
            terms=_numbers(fields.get("terms", {}), "terms"),
        )


def _texts(numbers: Mapping[int, int]) -> dict[str, int]:
    return {str(vnode): numbers[vnode] for vnode in sorted(numbers)}


def _number(fields: Mapping[str, object], name: str, default: int | None = None) -> int:
    value = fields.get(name, default)
    if type(value) is not int or value < 0:
        raise ValueError(f"`{name}` is {value!r:.40}, not a number")
    return value


def _numbers(value: object, name: str) -> dict[int, NodeId]:
    if not isinstance(value, dict) or not all(map(_is_numbered, value.items())):
        raise ValueError(f"`{name}` is not a mapping from vnodes to numbers")
    return {int(vnode): NodeId(number) for vnode, number in value.items()}


def _is_numbered(item: tuple[str, object]) -> bool:
    vnode, number = item
    is_vnode = vnode.isascii() and vnode.isdecimal()
    return is_vnode and type(number) is int and 0 <= number <= NODE_ID_MAX
