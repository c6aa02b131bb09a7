"""Selects dead letters by stage, group, number or a predicate on their records."""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import replace

from google.protobuf.message import DecodeError

from conveyor_grpc.errors import InvalidRequestError
from conveyor_grpc.wire import dead_letters_pb2 as wire
from conveyor_registry.model import PredicateError, parse_predicate
from conveyor_registry.model.table_edges import PER_ROW
from conveyor_sdk.wire import record_pb2
from conveyor_sidecar.dead_letters.dead_letter import Damage, DeadLetter
from conveyor_sidecar.dead_letters.groups import group_of
from conveyor_sidecar.dead_letters.store import DeadLetterStore, KeptLetter


class Selection:
    """The dead letters of one pipeline that meet all the requested criteria.

    Raises:
        InvalidRequestError: The pipeline is missing, or the filter is not a valid predicate.
    """

    def __init__(self, asked: wire.LetterSelection) -> None:
        if not asked.pipeline:
            raise InvalidRequestError("a pipeline is required, as namespace/name")
        self.pipeline = asked.pipeline
        self._stage = asked.stage
        self._renamed = dict(asked.renamed)
        self._group = asked.group
        self._numbers = frozenset(asked.numbers)
        self._below = asked.below if asked.HasField("below") else None
        if self._numbers and self._below is None:
            self._below = max(self._numbers) + 1  # Later pages need not be read.
        try:
            self._predicate = parse_predicate(asked.filter) if asked.filter else None
        except PredicateError as error:
            raise InvalidRequestError(f"invalid filter: {error}") from error

    def __contains__(self, kept: KeptLetter) -> bool:
        letter = kept.letter
        return (
            (not self._numbers or kept.number in self._numbers)
            and (self._below is None or kept.number < self._below)
            and self._stage in ("", letter.stage)
            and (not self._group or group_of(letter).startswith(self._group))
            and self._holds(letter)
        )

    async def of(
        self, store: DeadLetterStore, first: int = 0
    ) -> AsyncIterator[tuple[list[KeptLetter], int]]:
        """Yield pages of selected dead letters, each with its count of corrupt positions."""
        place: int | None = max(first, min(self._numbers, default=0))
        while place is not None and (self._below is None or place < self._below):
            page, place = await store.read(self.pipeline, first=place)
            damaged = sum(isinstance(item, Damage) for item in page)
            letters = [self._current(item) for item in page if isinstance(item, KeptLetter)]
            yield [item for item in letters if item in self], damaged

    def _current(self, kept: KeptLetter) -> KeptLetter:
        """Return a dead letter with its stage's current ID."""
        stage = self._renamed.get(kept.letter.stage)
        return kept if stage is None else replace(kept, letter=replace(kept.letter, stage=stage))

    def _holds(self, letter: DeadLetter) -> bool:
        if self._predicate is None:
            return True
        if not letter.record:
            return False
        try:
            record = record_pb2.Record.FromString(letter.record)
        except DecodeError:
            return False
        if record.HasField("table") and not PER_ROW.isdisjoint(self._predicate.fields):
            return False  # Its rows may differ, and dropping it would delete them all.
        time_ms = record.event_time.ToMilliseconds() if record.HasField("event_time") else 0
        return self._predicate.matches(record.key, record.type, time_ms, record.headers)
