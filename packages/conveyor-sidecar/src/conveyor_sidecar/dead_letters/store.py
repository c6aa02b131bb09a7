"""Stores the records that could not be processed on the sidecar's disk, with reasons.

A dead-lettered record is acknowledged, so its source position may move past it. `append` therefore
returns only after `fsync`. If the disk fails or the pipeline's size limit is reached, nothing is
stored and nothing is evicted: the caller retains the record and retries, and backpressure slows the
pipeline down.

Dead letters leave the store when they expire (`keep`, measured by an `AgeClock`), a whole segment
at a time, which is counted. They are also removed when an operator drops them or a redrive is
acknowledged.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

from conveyor_sidecar.dead_letters.age_clock import AgeClock
from conveyor_sidecar.dead_letters.dead_letter import (
    Damage,
    DeadLetter,
    encode_entry,
    read_numbered,
)
from conveyor_sidecar.dead_letters.log import KEEP_MS, DeadLetterLog, date_file, dated_ms
from conveyor_sidecar.errors import DeadLetterError, DeadLettersFullError

T = TypeVar("T")

_PAGE_BYTES = 4 * 1024 * 1024


@dataclass(frozen=True, slots=True)
class KeptLetter:
    """A stored dead letter with its number.

    `replay` is the replay ID of a redrive that has sent it but has not been acknowledged.
    """

    number: int
    letter: DeadLetter
    replay: str = ""


@dataclass(frozen=True, slots=True)
class DeadLetterLimits:
    """The size limit and retention period of one pipeline's dead letters on a sidecar."""

    bytes_max: int = 1024 * 1024 * 1024
    keep_ms: int = KEEP_MS


class DeadLetterStore:
    """The dead letters of all pipelines on this sidecar."""

    def __init__(self, directory: Path, clock: AgeClock | None = None) -> None:
        self._directory = directory
        self._clock = clock or AgeClock()
        self._seen = directory / "clock"
        self._ahead_ms: int | None = None  # A clock jump not yet applied to the files' dates.
        self._logs: dict[str, DeadLetterLog] = {}
        self._totals: dict[str, tuple[int, int]] = {}
        """Each log's count and bytes. A log is inconsistent while the thread is changing it."""
        self._lock = asyncio.Lock()
        self.stored_total = 0
        self.expired_segments_total = 0

    async def append(
        self,
        pipeline: str,
        letters: Sequence[DeadLetter],
        *,
        limits: DeadLetterLimits | None = None,
    ) -> None:
        """Store dead letters of one pipeline durably, either all or none.

        Raises:
            DeadLettersFullError: The pipeline's size limit is reached; nothing was written.
            DeadLetterError: The write failed; treat the dead letters as not stored.
        """
        await self._do(lambda: self._append(pipeline, letters, limits))

    async def read(
        self, pipeline: str, *, first: int = 0, count: int = 10_000
    ) -> tuple[list[KeptLetter | Damage], int | None]:
        """Read a page of a pipeline's dead letters from number `first` on, oldest first.

        Returns:
            The page, and the number at which the next page starts or None if there is none.

        Raises:
            DeadLetterError: The files cannot be read.
        """
        return await self._do(lambda: self._read(pipeline, first, count))

    async def remove(self, pipeline: str, numbers: Iterable[int]) -> None:
        """Delete dead letters permanently.

        Raises:
            DeadLetterError: A disk operation failed; some may remain.
        """
        await self._do(lambda: self._on_log(pipeline, lambda log: log.remove(numbers)))

    async def edit(
        self,
        pipeline: str,
        number: int,
        change: Callable[[KeptLetter], DeadLetter],
        *,
        limits: DeadLetterLimits | None = None,
    ) -> KeptLetter | None:
        """Atomically replace a dead letter by `change` of it. Return None if it does not exist.

        Edits have a size limit of their own, so that a full store can be repaired and redriven.

        Raises:
            DeadLetterError: A disk operation failed, or the edits have reached the limit.
        """
        result, bytes_max = None, (limits or DeadLetterLimits()).bytes_max

        def work(log: DeadLetterLog) -> None:
            nonlocal result
            _, kept = next(_kept(log, number), (0, None))
            if not isinstance(kept, KeptLetter) or kept.number != number:
                return
            result = KeptLetter(number, change(kept))
            entry = encode_entry(result.letter)
            if sum({**log.edits.sizes, number: len(entry)}.values()) > bytes_max:
                raise DeadLettersFullError(
                    f"the edited dead letters of pipeline {pipeline} would exceed {bytes_max} "
                    "bytes; redrive some of them, or raise deadLetters.bytes"
                )
            log.edits.put(number, entry)

        await self._do(lambda: self._on_log(pipeline, work))
        return result

    async def follow_clock(self) -> None:
        """Detect a jump of the wall clock, and adjust the dates so that ages are preserved.

        Raises:
            DeadLetterError: A disk operation failed. Nothing expires until a later call succeeds.
        """
        await self._do(self._follow_clock)

    async def expire(self, pipeline: str, *, limits: DeadLetterLimits | None = None) -> None:
        """Delete expired dead letters, by `limits` or else the last known retention period.

        Nothing expires while the clock is not steady.

        Raises:
            DeadLetterError: A disk operation failed; some may remain.
        """
        await self._do(lambda: self._on_log(pipeline, lambda log: self._expire(log, limits)))

    def next_number(self, pipeline: str) -> int:
        """Return the number that a pipeline's next dead letter will get."""
        log = self._logs.get(pipeline)
        return 0 if log is None else log.next_number

    def sent_before(self, pipeline: str, replay: str) -> int:
        """Return the lowest unacknowledged number sent under a replay ID, or 0 if none."""
        marked = self._logs[pipeline].marks.replays if pipeline in self._logs else {}
        return min((number for number, one in marked.items() if one == replay), default=0)

    async def mark_sent(self, pipeline: str, numbers: Iterable[int], replay: str) -> None:
        """Durably record the replay ID under which dead letters are about to be sent.

        Raises:
            DeadLetterError: The write failed; do not send them.
        """
        await self._do(lambda: self._on_log(pipeline, lambda log: log.marks.send(numbers, replay)))

    async def load(self) -> None:
        """Open the dead letters of previous runs, truncating torn tails.

        Raises:
            DeadLetterError: The directory cannot be read or written.
        """
        await self._do(self._load)

    def held(self) -> list[tuple[str, int, int]]:
        """Return the name, count and bytes of each pipeline that has dead letters here."""
        return [
            (pipeline, letters, size)
            for pipeline, (letters, size) in self._totals.copy().items()
            if letters
        ]

    async def close(self) -> None:
        """Wait for the current write and unload all logs; `load` reopens them."""
        async with self._lock:
            self._logs.clear()
            self._totals.clear()

    def statistics(self) -> dict[str, int]:
        """Return the dead letters stored in this run, bytes on disk, and expired segments."""
        return {
            "stored_total": self.stored_total,
            "bytes": sum(size for _, size in self._totals.copy().values()),
            "expired_segments_total": self.expired_segments_total,
        }

    async def _do(self, work: Callable[[], T]) -> T:
        """Run blocking work in a thread, one operation at a time."""
        async with self._lock:
            # A cancelled caller must not leave a thread that writes concurrently with the next.
            task = asyncio.ensure_future(asyncio.to_thread(work))
            try:
                return await asyncio.shield(task)
            except asyncio.CancelledError:
                await asyncio.wait([task])
                raise

    def _on_log(self, pipeline: str, work: Callable[[DeadLetterLog], None]) -> None:
        log = self._logs.get(pipeline)
        if log is None:
            return
        try:
            work(log)
        except OSError as error:
            raise DeadLetterError(
                f"cannot update the dead letters of pipeline {pipeline} in {self._directory}: "
                f"{error.strerror or error}"
            ) from error
        finally:
            self._count(pipeline)

    def _count(self, pipeline: str) -> None:
        log = self._logs[pipeline]
        self._totals[pipeline] = log.letters_kept, log.bytes_kept

    def _expire(self, log: DeadLetterLog, limits: DeadLetterLimits | None) -> None:
        keep_ms = None if limits is None else limits.keep_ms
        if self._ahead_ms is None and self._clock.steady:
            self.expired_segments_total += log.expire(self._clock.now_ms, keep_ms)
        if keep_ms is not None:  # After expiry, because the disk may be full.
            log.keep_for(keep_ms)

    def _follow_clock(self) -> None:
        jump_ms = self._clock.catch_up()
        if jump_ms:
            self._ahead_ms = (self._ahead_ms or 0) + max(jump_ms, 0)
        now_ms = self._clock.now_ms
        try:
            if self._ahead_ms is not None:
                for log in self._logs.values():
                    log.move_dates(self._ahead_ms, now_ms)
            self._ahead_ms = None
            self._seen.touch()
            date_file(self._seen, now_ms)
        except OSError as error:
            raise DeadLetterError(
                f"cannot set file times in {self._directory}: {error.strerror or error}; the "
                "sidecar's user must own the files"
            ) from error

    def _read(
        self, pipeline: str, first: int, count: int
    ) -> tuple[list[KeptLetter | Damage], int | None]:
        log = self._logs.get(pipeline)
        if log is None:
            return [], None
        try:
            found, more = _page(log, first, count)
        except OSError as error:
            raise DeadLetterError(
                f"cannot read the dead letters of pipeline {pipeline} in {self._directory}: "
                f"{error.strerror or error}"
            ) from error
        return found, more

    def _load(self) -> None:
        try:
            self._directory.mkdir(parents=True, exist_ok=True)
            for folder in self._directory.iterdir():
                if folder.is_dir() and not folder.is_symlink():
                    self._logs[folder.name.replace("~", "/")] = DeadLetterLog(folder)
            for pipeline in self._logs:
                self._count(pipeline)
            seen_ms = dated_ms(self._seen) if self._seen.exists() else 0
            self._ahead_ms = max(self._clock.now_ms - seen_ms, 0)
        except OSError as error:
            raise DeadLetterError(
                f"cannot open the dead letters in {self._directory}: {error.strerror or error}"
            ) from error

    def _append(
        self,
        pipeline: str,
        letters: Sequence[DeadLetter],
        limits: DeadLetterLimits | None,
    ) -> None:
        bytes_max = (limits or DeadLetterLimits()).bytes_max
        try:
            log = self._logs.get(pipeline)
            if log is None:
                log = self._logs[pipeline] = DeadLetterLog(self._directory / folder_name(pipeline))
            if limits is not None:
                log.keep_for(limits.keep_ms)
            letters = log.row_letters.without_stored(letters, log.segments, log.has)
            if not letters:
                return
            blob = b"".join(encode_entry(letter) for letter in letters)
            if log.bytes_kept + len(blob) > bytes_max:
                raise DeadLettersFullError(
                    f"dead letters of pipeline {pipeline} have reached their limit of {bytes_max} "
                    f"bytes in {self._directory}; free up space with `conveyor dlq redrive` or "
                    "`conveyor dlq drop`, or raise deadLetters.bytes"
                )
            log.append(blob, len(letters), self._clock.now_ms)
            numbered = list(enumerate(letters, log.next_number - len(letters)))
            log.tables.add(numbered)
            log.row_letters.add(numbered)
        except OSError as error:
            raise DeadLetterError(
                f"dead letters of pipeline {pipeline} cannot be stored in {self._directory}: "
                f"{error.strerror or error}"
            ) from error
        self._count(pipeline)
        self.stored_total += sum([letter.rows for letter in letters])


def folder_name(pipeline: str) -> str:
    """Return a pipeline's directory name: `namespace/name` becomes `namespace~name`."""
    return pipeline.replace("/", "~")


def _page(
    log: DeadLetterLog, first: int, count: int
) -> tuple[list[KeptLetter | Damage], int | None]:
    """Return up to `count` entries or about `_PAGE_BYTES`, and the next number."""
    page: list[KeptLetter | Damage] = []
    size = 0
    for number, found in _kept(log, first):
        if page and (len(page) >= count or size >= _PAGE_BYTES):
            return page, number
        page.append(found)
        if isinstance(found, KeptLetter):
            size += len(found.letter.record) + len(found.letter.unedited) + len(found.letter.detail)
    return page, None


def _kept(log: DeadLetterLog, first: int) -> Iterator[tuple[int, KeptLetter | Damage]]:
    """Yield a log's entries from number `first` on, except those marked as removed."""
    paths = log.segments
    later = [path for path in paths if int(path.stem) > first]
    began = [path for path in paths if int(path.stem) <= first]
    for number, found in read_numbered([*began[-1:], *later], first):
        if isinstance(found, Damage):
            yield number, found
        elif number not in log.marks.gone:
            letter = log.edits.applied(number, found)
            yield number, KeptLetter(number, letter, log.marks.replays.get(number, ""))
