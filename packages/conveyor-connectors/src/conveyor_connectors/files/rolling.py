"""A destination that commits small pieces, and later rolls them into files that readers see.

Each call commits as in `ObjectStoreDestination`, but its objects become pieces below `_conveyor`.
A roll then takes all pieces up to the latest commit:

1. It joins them into staged files.
2. It replaces the roll record, on condition that the record has not changed since it was read. The
   record lists the staged files and the last commit that they include. This is the commit point.
3. It moves the files to their names, and removes every piece up to that commit.

Each roll first repeats step 3 for the current record, in case its writer was killed.
"""

from __future__ import annotations

import logging
import re
import secrets
import threading
import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager

import msgspec

from conveyor_connectors.files.joining import Piece, joined
from conveyor_sdk import Busy
from conveyor_sdk.destinations import ObjectStoreDestination
from conveyor_sdk.destinations.database import Transaction
from conveyor_sdk.destinations.deduplication.written_runs import Run
from conveyor_sdk.destinations.objects.manifest import OWN, Manifest
from conveyor_sdk.destinations.objects.store import ObjectStore

FORMAT = 1
PIECES_MAX = 500
"""Bounds the requests of one roll, which must fit in a call's timeout."""
ROLL = f"{OWN}/roll"
_PIECES, _STAGED = f"{OWN}/pieces", f"{OWN}/rolled"
_PIECE = re.compile(rf"{_PIECES}/(.*-(\d{{12}})-[0-9a-f]+\.\w+)\.piece")

_log = logging.getLogger(__name__)


class _Roll(msgspec.Struct):
    format: int
    through: int
    moves: list[tuple[str, str]]


class RollingDestination(ObjectStoreDestination):
    """Rolls when a directory's pieces reach `max_size` bytes, or any piece is `max_age_s` old."""

    _rewrites_objects = True

    def __init__(
        self,
        path: str,
        store: ObjectStore,
        max_size: int,
        max_age_s: float,
        compression: str | None,
    ) -> None:
        super().__init__(path, store=store)
        self._max_size, self._max_age_s, self._compression = max_size, max_age_s, compression
        self._published = 0
        self._sizes: Counter[str] = Counter()
        self._count = 0
        self._since: float | None = time.monotonic()
        """When the oldest piece was written. At first, a predecessor may have left some."""
        self._closing = threading.Event()
        self._timer = threading.Thread(target=self._roll_by_age, name="roll", daemon=True)
        self._timer.start()

    @contextmanager
    def transaction(self) -> Iterator[Transaction]:
        """Roll first if that is due, so that records wait while rolling fails."""
        with super().transaction() as transaction:
            if self._is_due():
                self.roll()
            yield transaction

    def close(self) -> None:
        """Stop the timer, and roll what this process has written."""
        self._closing.set()
        self._timer.join()
        if self._count:
            self._since = -self._max_age_s
            self._roll_if_due()
        super().close()

    def roll(self) -> None:
        """Roll all committed pieces. Call it within a transaction.

        Raises:
            Busy: The store is unavailable, or another process has rolled concurrently.
        """
        with self._faults():
            last, version = self._last_roll()
            pieces = [one for one in self._finish(last) if int(one[2]) <= self._published]
            if pieces:
                roll = _Roll(FORMAT, self._published, [])
                for name, content in joined(self._read(pieces), self._compression):
                    staged = f"{_STAGED}/{roll.through}-{secrets.token_hex(8)}"
                    self._store.write(staged, content)
                    roll.moves.append((staged, name))
                if not self._store.replace(ROLL, msgspec.json.encode(roll), version):
                    raise self._overtaken()
                self._finish(roll)
        self._sizes.clear()
        self._count, self._since = 0, None

    def _is_due(self) -> bool:
        is_old = self._since is not None and time.monotonic() - self._since >= self._max_age_s
        is_large = max(self._sizes.values(), default=0) >= self._max_size
        return is_old or is_large or self._count >= PIECES_MAX

    def _roll_by_age(self) -> None:
        while not self._closing.wait(min(1.0, self._max_age_s / 4)):
            self._roll_if_due()

    def _roll_if_due(self) -> None:
        try:
            if self._since is not None and time.monotonic() - self._since >= self._max_age_s:
                with self.transaction():
                    pass
        except Busy as error:
            _log.warning("cannot roll the files yet: %s", error.reason)
            self._closing.wait(5)

    def _commit(
        self,
        objects: Mapping[str, bytes],
        before: Manifest,
        version: str | None,
        written: Mapping[str, Sequence[Run]],
    ) -> None:
        self._sizes.update({name: len(content) for name, content in objects.items()})
        self._count += len(objects)
        if objects and self._since is None:
            self._since = time.monotonic()
        super()._commit(objects, before, version, written)

    def _publish(self, manifest: Manifest, *, tidy: bool) -> None:
        super()._publish(manifest, tidy=tidy)
        self._published = manifest.number

    def _final_key(self, name: str) -> str:
        return f"{_PIECES}/{name}.piece"

    def _last_roll(self) -> tuple[_Roll, str | None]:
        if (found := self._store.read(ROLL)) is None:
            return _Roll(FORMAT, 0, []), None
        try:
            roll = msgspec.json.decode(found[0], type=_Roll)
        except msgspec.DecodeError as error:
            raise OSError(f"{ROLL} cannot be read: {error}. Restore it") from None
        if roll.format != FORMAT:
            raise OSError(f"{ROLL} has the format {roll.format}; upgrade the connector host")
        if roll.through > self._published:
            if roll.through > self._manifest()[0].number:  # New pieces would count as rolled.
                raise OSError(f"{ROLL} is ahead of the manifest; restore both, or remove both")
            raise self._overtaken()
        return roll, found[1]

    def _finish(self, roll: _Roll) -> list[re.Match[str]]:
        """Publish a roll's files and remove what it replaces. Return the later pieces."""
        for staged, name in roll.moves:
            self._store.move(staged, name)
        for key in self._store.keys(_STAGED):
            if int(key.rpartition("/")[2].partition("-")[0]) <= roll.through:
                self._store.remove(key)
        pieces = list(filter(None, map(_PIECE.fullmatch, self._store.keys(_PIECES))))
        for piece in pieces:
            if int(piece[2]) <= roll.through:
                self._store.remove(piece[0])
        return [piece for piece in pieces if int(piece[2]) > roll.through]

    def _read(self, pieces: list[re.Match[str]]) -> Iterator[Piece]:
        for piece in sorted(pieces, key=lambda one: (one[1].rpartition("/")[0], one[2])):
            if (found := self._store.read(piece[0])) is None:
                raise self._overtaken()
            yield piece[1], found[0]

    def _overtaken(self) -> Busy:
        return Busy(f"{self._location}: another process has rolled concurrently", after=0.1)
