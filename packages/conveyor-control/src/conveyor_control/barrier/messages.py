"""Barrier messages: announcements, acknowledgements and round outcomes.

The leader asks all participants to capture their state at the same point in their streams
(Prepare), tells them when all have done so and may continue (Aligned), and finally announces Commit
or Abort. Messages only report the decision; `CheckpointDecisionStore` is authoritative.

A round is identified by an epoch, an attempt and an assignment version. Every message carries all
three, and announcements also carry the leader's term (its fencing token). JSON from older releases
lacks some of these fields and can still be read.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass, fields
from enum import StrEnum
from typing import NamedTuple, TypeAlias

from conveyor_control.core.gossip.node_values import VALUE_BYTES_MAX
from conveyor_control.core.json_object import JsonObject
from conveyor_control.errors import UnreadableObject
from conveyor_control.members import NodeId

ANNOUNCEMENT_KEY = "control:barrier"
"""The slot that holds a leader's recent announcements, for nodes that missed them."""
ACK_KEY = "control:barrier-ack"
"""The slot that holds a participant's recent acknowledgements."""
SLOT_MESSAGES_MAX = 8
"""The maximum number of messages in a slot. Fewer rounds than this are ever open at once."""
_ERROR_BYTES_MAX = 400
"""The length to which a rejection's reason is truncated in a slot."""


class Phase(StrEnum):
    """The phases of a round, in order. A round ends with either Commit or Abort."""

    Prepare = "Prepare"
    """Participants must capture their state and acknowledge."""
    Aligned = "Aligned"
    """All participants have captured their state and may resume. The epoch is not restorable
    yet.
    """
    Commit = "Commit"
    """The checkpoint is durable everywhere and committed. Participants must commit their sinks."""
    Abort = "Abort"
    """The checkpoint will not be committed."""

    @property
    def ends_round(self) -> bool:
        """Whether this is the last phase of a round."""
        return self in {Phase.Commit, Phase.Abort}


_ORDER = {Phase.Prepare: 0, Phase.Aligned: 1, Phase.Commit: 2, Phase.Abort: 2}


class RoundId(NamedTuple):
    """Identifies one attempt to checkpoint an epoch under one assignment version."""

    epoch: int
    attempt: int = 1
    assignment_version: int = 0


@dataclass(frozen=True, slots=True)
class BarrierAnnouncement:
    """A message from the leader to all participants."""

    epoch: int
    checkpoint_id: int
    phase: Phase
    flags: int = 0
    min_watermark_ms: int | None = None
    """The minimum watermark of all sources, if known. Set for Aligned and Commit."""
    attempt: int = 1
    assignment_version: int = 0
    term: int = 0
    """The leader's fencing token, or 0 if no lease is in use."""

    @property
    def round(self) -> RoundId:
        """The round that this announcement belongs to."""
        return RoundId(self.epoch, self.attempt, self.assignment_version)

    @property
    def order(self) -> tuple[int, RoundId, int]:
        """A sort key that orders announcements from oldest to newest."""
        return self.term, self.round, _ORDER[self.phase]

    def releases(self, epoch: int) -> bool:
        """Return whether streams that are paused at the barrier of `epoch` may resume."""
        return self.epoch > epoch or (self.epoch == epoch and self.phase is not Phase.Prepare)

    @classmethod
    def read(cls, message: JsonObject) -> BarrierAnnouncement:
        """Parse an announcement. Raises `UnreadableObject` if it is invalid."""
        phase = message.text("phase")
        if phase not in {*Phase}:
            raise UnreadableObject(f"{message.where}: {phase!r:.40} is not a valid phase")
        return cls(
            message.integer("epoch"),
            message.integer("checkpoint_id"),
            Phase(phase),
            message.integer("flags", 0),
            message.optional_integer("min_watermark_ms"),
            message.integer("attempt", 1, low=1),
            message.integer("assignment_version", 0),
            message.integer("term", 0),
        )


@dataclass(frozen=True, slots=True)
class BarrierAck:
    """A participant's response to Prepare: it has captured its state, or why it cannot."""

    epoch: int
    ok: bool
    error: str | None = None
    local_watermark_ms: int | None = None
    """The watermark of the participant's sources, or None if it is unknown or they are idle."""
    attempt: int = 1
    assignment_version: int = 0
    idle: bool = False
    """Whether the participant's sources are idle and must not hold back the watermark."""

    @property
    def round(self) -> RoundId:
        """The round that this response belongs to."""
        return RoundId(self.epoch, self.attempt, self.assignment_version)

    @classmethod
    def to(
        cls,
        prepare: BarrierAnnouncement,
        error: str | None = None,
        *,
        local_watermark_ms: int | None = None,
        idle: bool = False,
    ) -> BarrierAck:
        """Create the response to a Prepare. Passing `error` makes it a rejection."""
        return cls(
            prepare.epoch,
            error is None,
            error,
            local_watermark_ms,
            prepare.attempt,
            prepare.assignment_version,
            idle,
        )

    @classmethod
    def read(cls, message: JsonObject) -> BarrierAck:
        """Parse a response. Raises `UnreadableObject` if it is invalid."""
        return cls(
            message.integer("epoch"),
            message.flag("ok"),
            message.optional_text("error"),
            message.optional_integer("local_watermark_ms"),
            message.integer("attempt", 1, low=1),
            message.integer("assignment_version", 0),
            message.flag("idle", False),
        )


def encode_slot(messages: Sequence[BarrierAnnouncement] | Sequence[BarrierAck]) -> str:
    """Encode the newest message for a slot, with as many earlier messages as fit.

    The result fits the value size limit of every `ClusterKv`, including gossip.
    """
    newest, *earlier = [_stated(message) for message in messages[:SLOT_MESSAGES_MAX]]
    while True:
        slot = {**newest, "earlier": earlier} if earlier else newest
        text = json.dumps(slot, separators=(",", ":"))
        if len(text) <= VALUE_BYTES_MAX or not earlier:
            return text
        earlier.pop()


def _stated(message: BarrierAnnouncement | BarrierAck) -> dict[str, object]:
    """Return a message's fields, omitting defaults and truncating a long error."""
    values = {field.name: getattr(message, field.name) for field in fields(message)}
    error = values.get("error")
    while error and len(json.dumps(error)) > _ERROR_BYTES_MAX:
        error = values["error"] = error[: len(error) * 3 // 4]
    defaults = {field.name: field.default for field in fields(message)}
    return {name: value for name, value in values.items() if value != defaults[name]}


def decode_slot(text: str, where: str) -> list[JsonObject]:
    """Return the messages in a slot, newest first.

    Raises:
        UnreadableObject: The slot is damaged or has another format.
    """
    newest = JsonObject(text, where)
    earlier = newest.items("earlier")[: SLOT_MESSAGES_MAX - 1]
    return [newest, *(JsonObject(json.dumps(message), where) for message in earlier)]


# Outcomes of a round


@dataclass(frozen=True, slots=True)
class Reached:
    """All expected participants have captured their state."""

    acks: tuple[NodeId, ...]
    min_follower_watermark_ms: int | None = None
    """The lowest watermark that a participant reported, or None if none reported one."""
    without_watermark: tuple[NodeId, ...] = ()
    """The participants that are not idle but reported no watermark. They may hold events of any
    age.
    """


@dataclass(frozen=True, slots=True)
class TimedOut:
    """At least one participant did not respond, was unreachable or left the cluster."""

    got: tuple[NodeId, ...]
    missing: tuple[NodeId, ...]


@dataclass(frozen=True, slots=True)
class Failed:
    """At least one participant rejected the Prepare. `failures` has each node and reason."""

    failures: tuple[tuple[NodeId, str], ...]


QuorumOutcome: TypeAlias = Reached | TimedOut | Failed
