"""Plain objects in a folder or a bucket, of which no reader ever sees one that is taken back.

What for: whoever reads files by their names knows of no transaction. So an object gets its name
only when it is committed, and whole:

    1. the objects of a call are staged, where no reader looks
    2. the manifest is replaced, if it is still the one that was read: it names them, and notes
       their records. From here on they count
    3. they are moved to their names

Each call first does step 3 for the manifest that it finds, in case its writer was killed. So no
record is said to be written before its rows can be seen, and no manifest is replaced before.

A process that was held up until another one had committed fails at step 2, and begins anew. What
it has staged carries the number of the commit that it wanted. It is removed once that number is
taken, and never because a put has failed: a put can fail and have its effect all the same.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path

from conveyor_sdk.destinations.database import Database, Transaction
from conveyor_sdk.destinations.database_name import NAME_STAGE
from conveyor_sdk.destinations.deduplication.written_runs import Changes, Run, changed, runs_within
from conveyor_sdk.destinations.objects.columns import Columns, StoredColumns
from conveyor_sdk.destinations.objects.directory import ObjectFolder
from conveyor_sdk.destinations.objects.manifest import MANIFEST, NO_COMMIT, OWN, Manifest
from conveyor_sdk.destinations.objects.rows import Objects
from conveyor_sdk.destinations.objects.store import ObjectStore
from conveyor_sdk.errors import Busy, DefinitionError

WAIT_S = 30.0
"""So long a transaction waits for another thread that writes."""
TIDY_EVERY = 100
"""Commits after which orphans are looked for, though nothing has gone wrong in this process."""


class ObjectStoreDestination(Database):
    """Objects of CSV, Parquet, JSON lines or text. Sinks get `Objects`; their calls take turns.

    Args:
        location: A folder, which is made if it does not exist; or `s3://BUCKET/PREFIX`, with
            `?endpoint=URL` for another server than Amazon's and perhaps `region=NAME`. Credentials
            are in the environment, as for every AWS tool.

    Raises:
        DefinitionError: There is no such kind of location, or the extra `s3` is not installed.
    """

    keeps_answers = False

    def __init__(self, location: str | Path) -> None:
        self._store = _store_at(location)
        self._columns = StoredColumns(self._store)
        self._location = str(location)
        self._turn = threading.Lock()
        self._own: str | None = None
        """The tag of the last commit of this process, if all of it is done."""

    @contextmanager
    def transaction(self) -> Iterator[Transaction]:
        """See `Database`."""
        if not self._turn.acquire(timeout=WAIT_S):
            raise Busy(f"{self._location}: another call has been writing for {WAIT_S:g} s", after=1)
        try:
            with self._faults():
                manifest, version = self._manifest()
                if manifest.tag != self._own:
                    self._publish(manifest, tidy=True)
            self._columns.refresh(others_wrote=manifest.tag != self._own)
            transaction = ObjectTransaction(manifest, Objects(self._stored_columns))
            yield transaction
            objects = transaction.connection.whole()
            # Without rows no note is needed, since none can come twice; but the name is kept.
            if objects or NAME_STAGE in transaction.written or transaction.frees_space:
                with self._faults():
                    self._store_columns(transaction.connection.columns())
                    self._commit(objects, manifest, version, transaction.written)
        finally:
            self._turn.release()

    def committed(self, folder: str = "") -> Iterator[tuple[str, bytes]]:
        """Yield the name and the content of each object, in the order of their names.

        Any other tool finds the same: all that is outside of the folder `_conveyor`.

        Args:
            folder: Only those below it.

        Raises:
            OSError: The store cannot be read.
        """
        for key in self._store.keys(folder.strip("/")):
            if not key.startswith(f"{OWN}/") and (found := self._store.read(key)) is not None:
                yield key, found[0]

    def named_by(self) -> Database:
        """See `Database`."""
        return self

    def close(self) -> None:
        """See `Database`; nothing stays open."""
        self._own = None

    def _manifest(self) -> tuple[Manifest, str | None]:
        """Return the manifest and its version."""
        found = self._store.read(MANIFEST)
        if found is None:
            return NO_COMMIT, None
        try:
            return Manifest.decode(found[0]), found[1]
        except ValueError as error:
            raise OSError(
                f"{MANIFEST} cannot be read: {error}. Put it back, or remove it: then records"
                " that were under way can be written twice"
            ) from error

    def _stored_columns(self, name: str) -> Columns:
        with self._faults():
            return self._columns.of(name)

    def _store_columns(self, columns: Mapping[str, Columns]) -> None:
        for name, one in columns.items():
            if not self._columns.extend(name, one):
                raise Busy(f"{self._location}: another process has written meanwhile", after=0.1)

    def _commit(
        self,
        objects: Mapping[str, bytes],
        before: Manifest,
        version: str | None,
        written: Mapping[str, Sequence[Run]],
    ) -> None:
        manifest = before.following(objects, written)
        was_own, self._own = before.tag == self._own, None
        for (staged, _), data in zip(manifest.moves(), objects.values(), strict=True):
            self._store.write(staged, data)
        if not self._store.replace(MANIFEST, manifest.encode(), version):
            raise Busy(f"{self._location}: another process has written meanwhile", after=0.1)
        self._publish(manifest, tidy=not was_own or not manifest.number % TIDY_EVERY)
        self._own = manifest.tag

    def _publish(self, manifest: Manifest, *, tidy: bool) -> None:
        """Give the objects of a commit their names; then perhaps remove those that get none."""
        for staged, name in manifest.moves():
            self._store.move(staged, name)
        if tidy:
            with suppress(OSError):  # they do no harm until the next time
                for key in filter(manifest.outdates, self._store.keys(OWN)):
                    self._store.remove(key)

    @contextmanager
    def _faults(self) -> Iterator[None]:
        """Have records wait while the store is away."""
        try:
            yield
        except OSError as error:
            raise Busy(f"{self._location}: {error}", after=1) from error


class ObjectTransaction(Transaction):
    """See `Transaction`; its rows and its notes wait in memory.

    Attributes:
        written: By stage, the runs that it has changed.
        frees_space: Whether those changes are worth a commit without objects.
    """

    connection: Objects

    def __init__(self, manifest: Manifest, objects: Objects) -> None:
        self.connection = objects
        self.written: dict[str, Sequence[Run]] = {}
        self.frees_space = False
        self._manifest = manifest

    def part(self) -> AbstractContextManager[None]:
        """See `Transaction`."""
        return self.connection.part()

    def recorded(self, stage: str, within: Run) -> Sequence[Run]:
        """See `Transaction`."""
        return runs_within(self._runs(stage), within)

    def record(self, stage: str, changes: Changes) -> None:
        """See `Transaction`."""
        self.written[stage] = changed(self._runs(stage), changes)
        self.frees_space |= changes.frees_space

    def settle(self, stage: str, lineages: Sequence[int]) -> None:
        """See `Transaction`; the commit fails if others have written."""

    def stored(self) -> Mapping[str, Sequence[Run]]:
        """Return the runs of all stages, as of the latest commit."""
        return self._manifest.written

    def _runs(self, stage: str) -> Sequence[Run]:
        return self.written.get(stage, self._manifest.written.get(stage, ()))


def _store_at(location: str | Path) -> ObjectStore:
    kind, is_url, _ = str(location).partition("://")
    if not is_url:
        return ObjectFolder(Path(location))
    if kind != "s3":
        raise DefinitionError(f"objects are in a folder or at s3://BUCKET/PREFIX, not at {kind}://")
    try:
        from conveyor_sdk.destinations.objects.bucket import ObjectBucket  # noqa: PLC0415 - an extra

        return ObjectBucket(str(location))
    except ImportError as error:
        raise DefinitionError(
            "a bucket needs the extra s3: pip install 'conveyor-sdk[s3]'"
        ) from error
    except ValueError as error:
        raise DefinitionError(f"ObjectStoreDestination: {error}") from error
