"""Keys that the table stores under another text: long keys, and keys with several spellings.

PostgreSQL indexes at most 2,704 bytes. The row of a long key therefore has the key
`{"$sha256":DIGEST}` and the value `[KEY,VALUE]`, where KEY is the key's text as a JSON string.
SQLite has the same rows, so a checkpoint moves between the two.

Release 0.2.0 stored every key literally. While a key has such rows it keeps using them, so
existing state needs no migration.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from hashlib import sha256

from conveyor_sdk.destinations.database import SqlTransaction
from conveyor_sdk.state.backends.persistent_values import FOREVER
from conveyor_sdk.state.backends.state_table import WITHIN, Entry
from conveyor_sdk.state.backends.state_text import literal_text
from conveyor_sdk.state.entries import Entries

KEY_BYTES_MAX = 2_048
"""A longer key is stored by its digest. The rest of the index entry is for stage and name."""
SHORT_KEY = KEY_BYTES_MAX // 6 - 1
"""A string of this length is never too long, because JSON needs at most six bytes per character."""
DIGEST = '{"$sha256":"'
_decode_prefix = json.JSONDecoder().raw_decode


def is_direct(text: str) -> bool:
    """Whether the table stores a key under this text, which `key_text` has returned."""
    return type(text) is str and (len(text) <= SHORT_KEY or len(text.encode()) <= KEY_BYTES_MAX)


class AnyKeyEntries(Entries):
    """`Entries` that accept any key, translating it to and from its stored form."""

    def __init__(self, transaction: SqlTransaction, stage: str, name: str) -> None:
        super().__init__(transaction, stage, name)
        self._stored_keys: dict[str, str] = {}
        """The stored form of each key that is not direct, by its literal text."""

    def at(self, key: str, start: int) -> Entry | None:
        """See `Entries`."""
        if type(key) is str and len(key) <= SHORT_KEY:
            return self._known.get((key, start)) or Entries.at(self, key, start)
        found = Entries.at(self, self._stored_key(key), start)
        return found and _unwrapped(found)

    def beginning(self, key: str, starts: Sequence[int]) -> list[Entry | None]:
        """See `Entries`."""
        if is_direct(key):
            return super().beginning(key, starts)
        return [one and _unwrapped(one) for one in super().beginning(self._stored_key(key), starts)]

    def of_each(self, keys: Sequence[str]) -> list[Entry | None]:
        """See `Entries`."""
        if all(map(is_direct, keys)):
            return super().of_each(keys)
        return [one and _unwrapped(one) for one in super().of_each([*map(self._stored_key, keys)])]

    def overlapping(self, key: str, start: int, end: int) -> list[Entry]:
        """See `Entries`."""
        return list(map(_unwrapped, super().overlapping(self._stored_key(key), start, end)))

    def of_key(
        self, key: str, first: int, last: int, moment: int, most: int = FOREVER
    ) -> list[Entry]:
        """See `Entries`."""
        found = super().of_key(self._stored_key(key), first, last, moment, most)
        return found if is_direct(key) else list(map(_unwrapped, found))

    def count(self, key: str, first: int, last: int, moment: int) -> int:
        """See `Entries`."""
        return super().count(self._stored_key(key), first, last, moment)

    def put(self, entry: Entry) -> None:
        """See `Entries`."""
        is_short = type(entry.key) is str and len(entry.key) <= SHORT_KEY
        Entries.put(self, entry if is_short else self._wrapped(entry))

    def put_all(self, entries: Sequence[Entry]) -> None:
        """See `Entries`."""
        for entry in entries:
            if type(entry.key) is not str or len(entry.key) > SHORT_KEY:
                entries = list(map(self._wrapped, entries))
                break
        Entries.put_all(self, entries)

    def drop(self, entry: Entry) -> None:
        """See `Entries`."""
        super().drop(entry._replace(key=self._stored_key(entry.key)))

    def take_ended(
        self, moment: int, most: int, characters: int, *, together: bool = False
    ) -> list[Entry]:
        """See `Entries`."""
        taken = Entries.take_ended(self, moment, most, characters, together=together)
        return list(map(_unwrapped, taken)) if taken else taken

    def keys(self, moment: int) -> Sequence[str]:
        """See `Entries`; long keys are in the order of their digests."""
        return [
            _unwrapped(Entries.of_key(self, key, -FOREVER, FOREVER, moment, 1)[0]).key
            if key.startswith(DIGEST)
            else key
            for key in super().keys(moment)
        ]

    def lasting(self, moment: int) -> list[Entry]:
        """See `Entries`."""
        return list(map(_unwrapped, super().lasting(moment)))

    def _stored_key(self, key: str) -> str:
        if is_direct(key):
            return key
        literal = literal_text(key)
        if (stored := self._stored_keys.get(literal)) is None:
            if self._transaction.read_state(
                f"SELECT start {WITHIN} AND key = ? LIMIT 1", (*self._place, literal)
            ):
                stored = literal
            elif literal is not key:
                stored = self._stored_key(str(key))
            else:
                stored = f'{DIGEST}{sha256(key.encode()).hexdigest()}"}}'
            self._stored_keys[literal] = stored
        return stored

    def _wrapped(self, entry: Entry) -> Entry:
        stored = self._stored_key(entry.key)
        if not stored.startswith(DIGEST):
            return entry._replace(key=stored)
        key = json.dumps(entry.key, ensure_ascii=False)
        return entry._replace(key=stored, value=f"[{key},{entry.value}]")


def _unwrapped(entry: Entry) -> Entry:
    if not entry.key.startswith(DIGEST):
        return entry
    key, end = _decode_prefix(entry.value, 1)
    return entry._replace(key=key, value=entry.value[end + 1 : -1])
