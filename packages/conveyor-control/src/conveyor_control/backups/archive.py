"""Store versions of one large file, such as the backups of a cluster.

Invariants:

- A version exists once its record exists, and the record is written last, so readers never see a
  partial file.
- A fetched file gets its final name only after every byte has been verified against its digest.
- Each save carries a fencing token. Once a newer token has been used, older ones are rejected, so a
  deposed leader cannot publish stale data as the newest version.
- Pruning deletes whole versions. It also deletes the parts left by a crashed writer, after the
  pruning process has observed them for a day.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import secrets
import zlib
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any, BinaryIO, NamedTuple

from conveyor_control.clock import SYSTEM_CLOCK, Clock
from conveyor_control.core.fencing import refuse_older
from conveyor_control.errors import StoreUnavailable, UnreadableObject
from conveyor_control.store.base import ControlStore
from conveyor_control.store.numbered import NumberedObject, NumberedObjects

FORMAT_VERSION = 1
PART_BYTES = 4 * 1024 * 1024
PARTS_AT_ONCE = 4
LEFTOVER_SECONDS = 86_400.0
_TRIES = 5


class ArchivedFile(NamedTuple):
    """The metadata of one archived version."""

    number: int
    token: int
    created_ms: int
    """The creation time on the writer's clock."""
    size: int
    sha256: str
    parts: tuple[str, ...]
    """The SHA-256 digests of the stored (compressed) parts."""
    folder: str
    facts: Mapping[str, Any]
    """Arbitrary metadata supplied by the writer."""


class Archive:
    """The versions of one large file, under a prefix of a store.

    Several processes can use an archive concurrently.

    ```python
    archive = Archive(open_store("s3://backups/prod"), "routers")
    await archive.save(path, {"pipelines": 12}, token=token)
    await archive.fetch(await archive.newest(), path)
    ```
    """

    def __init__(self, store: ControlStore, prefix: str, *, clock: Clock = SYSTEM_CLOCK) -> None:
        """Open an archive. It is created by the first `save`."""
        self._store = store
        self._prefix = prefix.strip("/")
        self._clock = clock
        self._records = NumberedObjects(store, f"{self._prefix}/versions", clock=clock)
        self._leftovers: dict[str, float] = {}

    async def save(self, path: Path, facts: Mapping[str, Any], *, token: int) -> ArchivedFile:
        """Upload a file as the newest version. `facts` is any JSON-compatible metadata.

        Raises:
            Fenced: A version with a newer token exists.
            StoreError: The file was not saved, or the outcome is unknown. No partial version is
                visible in either case.
            OSError: The file cannot be read.
        """
        newest = await self.newest()
        self._refuse_older(token, newest)
        folder = f"{token:020}-{secrets.token_hex(6)}"
        parts: list[str] = []
        size, whole = 0, hashlib.sha256()
        with path.open("rb") as file:
            while pieces := await asyncio.to_thread(_read_parts, file, whole):
                uploads = [
                    self._store.create(self._part(folder, len(parts) + place), stored)
                    for place, (stored, _) in enumerate(pieces)
                ]
                await asyncio.gather(*uploads)
                parts += [hashlib.sha256(stored).hexdigest() for stored, _ in pieces]
                size += sum(length for _, length in pieces)
        created_ms = self._clock.wall_ms()
        version = ArchivedFile(
            0, token, created_ms, size, whole.hexdigest(), tuple(parts), folder, dict(facts)
        )
        return await self._record(version, newest)

    async def newest(self) -> ArchivedFile | None:
        """Return the newest version, or None if the archive is empty.

        Raises:
            StoreUnavailable: The store is unavailable.
            UnreadableObject: The version's record is damaged or was written by a newer release.
        """
        found = await self._records.newest()
        return None if found is None else _decode(self._records.key(found.number), found)

    async def versions(self, limit: int = 100) -> list[ArchivedFile]:
        """Return up to `limit` versions whose files still exist, newest first."""
        newest = await self.newest()
        folders = set(map(_folder_of, await self._store.list(f"{self._prefix}/files/")))
        found: list[ArchivedFile] = []
        number = 0 if newest is None else newest.number
        while number and len(found) < limit:
            body = await self._records.read(number)
            if body is None:
                break
            version = _decode(self._records.key(number), NumberedObject(number, body))
            if not version.parts or version.folder in folders:
                found.append(version)
            number -= 1
        return found

    async def fetch(self, version: ArchivedFile, path: Path) -> None:
        """Download a version to `path`. The file is created atomically.

        Raises:
            UnreadableObject: A part is missing or damaged. Use another version.
            StoreUnavailable: The store is unavailable.
            OSError: The file cannot be written.
        """
        temporary = path.with_name(f".{path.name}.{secrets.token_hex(4)}.tmp")
        whole = hashlib.sha256()
        try:
            with temporary.open("xb") as file:
                for place, digest in enumerate(version.parts):
                    key = self._part(version.folder, place)
                    stored = await self._store.read(key)
                    await asyncio.to_thread(_write_part, file, whole, stored, digest, key)
            if whole.hexdigest() != version.sha256:
                raise UnreadableObject(f"version {version.number} of {self._prefix} is damaged")
            temporary.replace(path)
        finally:
            temporary.unlink(missing_ok=True)

    async def prune(self, keep: int) -> None:
        """Delete all but the newest `keep` versions, and the parts of abandoned uploads.

        Raises:
            StoreUnavailable: Pruning is incomplete. The next call deletes the rest.
        """
        newest = await self.newest()
        if newest is None:
            return
        kept = {version.folder for version in await self.versions(keep)}
        known = await self._store.list(f"{self._prefix}/files/")
        folders = set(map(_folder_of, known))
        now = self._clock.elapsed()
        self._leftovers = {one: self._leftovers.get(one, now) for one in folders - kept}
        recorded = await self._recorded(newest.number, keep)
        gone = {
            folder
            for folder, since in self._leftovers.items()
            if folder in recorded or now - since >= LEFTOVER_SECONDS
        }
        await self._store.delete(key for key in known if _folder_of(key) in gone)
        await self._records.prune(newest.number - keep + 1)

    # Internals

    def _refuse_older(self, token: int, newest: ArchivedFile | None) -> None:
        refuse_older(token, 0 if newest is None else newest.token, self._prefix)

    async def _record(self, version: ArchivedFile, newest: ArchivedFile | None) -> ArchivedFile:
        body = _encode(version)
        for _ in range(_TRIES):
            winner = await self._records.append(0 if newest is None else newest.number, body)
            if winner is None:
                return version._replace(number=1 if newest is None else newest.number + 1)
            newest = _decode(self._records.key(winner.number), winner)
            self._refuse_older(version.token, newest)
        raise StoreUnavailable(f"too many concurrent saves to {self._prefix}; retry later")

    async def _recorded(self, newest: int, keep: int) -> set[str]:
        """Return the directories of the versions that are older than the newest `keep`."""
        folders = set()
        for number in range(newest - keep, 0, -1):
            if (body := await self._records.read(number)) is None:
                break
            folders.add(_decode(self._records.key(number), NumberedObject(number, body)).folder)
        return folders

    def _part(self, folder: str, place: int) -> str:
        return f"{self._prefix}/files/{folder}/{place:06}.z"


def _folder_of(key: str) -> str:
    """Return the version directory that a part belongs to."""
    return key.split("/")[-2]


def _read_parts(file: BinaryIO, whole: Any) -> list[tuple[bytes, int]]:
    """Read and compress the next parts. Return each with its uncompressed length."""
    parts = []
    for data in islice(iter(partial(file.read, PART_BYTES), b""), PARTS_AT_ONCE):
        whole.update(data)
        parts.append((zlib.compress(data, 6), len(data)))
    return parts


def _write_part(file: BinaryIO, whole: Any, stored: bytes | None, digest: str, key: str) -> None:
    if stored is None:
        raise UnreadableObject(f"{key} is missing; use another version")
    data = None
    if hashlib.sha256(stored).hexdigest() == digest:
        with suppress(zlib.error):
            data = zlib.decompress(stored)
    if data is None:
        raise UnreadableObject(f"{key} is damaged; use another version")
    whole.update(data)
    file.write(data)


def _encode(version: ArchivedFile) -> bytes:
    fields = version._asdict()
    del fields["number"]
    return json.dumps({"format": FORMAT_VERSION, **fields}, indent=1).encode()


def _decode(key: str, found: NumberedObject) -> ArchivedFile:
    """Decode the record of a version.

    Raises:
        UnreadableObject: The record is damaged or was written by a newer release.
    """
    try:
        fields = json.loads(found.body)
        if fields.pop("format") > FORMAT_VERSION:
            raise UnreadableObject(f"a newer release wrote {key}; use that release")
        known = {name: fields[name] for name in ArchivedFile._fields if name != "number"}
        return ArchivedFile(number=found.number, **known)._replace(parts=tuple(known["parts"]))
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise UnreadableObject(f"{key} is not a valid archive record: {error!r}") from error
