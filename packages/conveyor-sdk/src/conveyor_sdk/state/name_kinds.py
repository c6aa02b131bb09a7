"""Detects a state name whose kind has changed, such as `values("x")` to `maps("x")`.

Each kind has its own entries, so the new kind would read as empty. The stage stops instead, when a
name has no entries of the kind that the code opens, but has entries of a kind that it does not
open. A program may use one name for several kinds. A process that sees this records it in the
state, because the next process may need only one of the kinds for a long time.
"""

from __future__ import annotations

import json

from conveyor_sdk.destinations.database import SqlTransaction
from conveyor_sdk.errors import Busy
from conveyor_sdk.state.backends.persistent_values import FOREVER
from conveyor_sdk.state.backends.state_table import SAMPLE, WITHIN, Entry
from conveyor_sdk.state.backends.state_text import key_text

SHARED_NAMES = "names with several kinds"
"""The name of the state that lists the kinds of each name that has several."""
_PREFIXES = {"values": "", "windows": "", "lists": "lists ", "maps": "maps ", "timers": "timers "}
_YEAR_US = 366 * 86_400 * 1_000_000
RETRY_AFTER_S = 5.0


class KindChanged(Busy):
    """A state was stored as another kind. As with any `Busy`, the records are retried."""


def stored_name(kind: str, name: str) -> str:
    """Return the name under which the table stores a state.

    Raises:
        ValueError: The name is empty, or has a NUL character, which PostgreSQL cannot store.
    """
    if not name:
        raise ValueError("a state's name cannot be empty")
    if "\0" in name:
        raise ValueError(f"the state name {name!r} contains a NUL character; choose another name")
    return _PREFIXES.get(kind, "") + name


class NameKinds:
    """The results of one process's checks of a stage's state names.

    Args:
        reset_command: The command that empties the stage's state, for the error message.
    """

    def __init__(self, reset_command: str) -> None:
        self._reset_command = reset_command
        self._opened: dict[str, frozenset[str]] = {}
        self._accepted: set[tuple[str, str]] = set()

    def is_accepted(self, kind: str, name: str) -> bool:
        """Whether a state needs no further check."""
        return (kind, name) in self._accepted

    def open(self, transaction: SqlTransaction, stage: str, kind: str, name: str) -> set[str]:
        """Record that the code opens a state. Return the other kinds that it may have had."""
        self._opened[name] = self._opened.get(name, frozenset()) | {kind}
        stored = _stored_kinds(transaction, stage, name)
        if not stored or kind in stored:
            return set()
        for (value,) in transaction.execute(
            f"SELECT value {WITHIN} AND key = ?", (stage, SHARED_NAMES, key_text(name))
        ):
            if kind in (shared := json.loads(value)):
                stored -= set(shared)
        return stored

    def accept(self, kind: str, name: str, former: set[str]) -> Entry | None:
        """Finish the check, after the handler has had the chance to open the former kinds too.

        Returns:
            The entry for `SHARED_NAMES`, if the code uses the name for several kinds.

        Raises:
            KindChanged: The code has not opened one of the former kinds.
        """
        opened = self._opened[name]
        if unread := former - opened:
            old, new = f'state.{min(unread)}("{name}")', f'state.{kind}("{name}")'
            raise KindChanged(  # `conveyor why` shows 256 characters
                f"{new} would read as empty: it was stored as {old}. No record is lost. Restore"
                " the former code, open both in the handler, or discard the state with"
                f" `{self._reset_command}`.",
                after=RETRY_AFTER_S,
            )
        self._accepted.add((kind, name))
        if len(opened) == 1:
            return None
        return Entry(key_text(name), 0, FOREVER, json.dumps(sorted(opened)))


def _stored_kinds(transaction: SqlTransaction, stage: str, name: str) -> set[str]:
    """Return the kinds of which a name has entries."""
    found = set()
    for kind in ("values", "lists", "maps", "timers"):
        for start, until in transaction.execute(SAMPLE, (stage, stored_name(kind, name))):
            if kind != "values":
                found.add(kind)
            elif start:  # values and named windows share a stored name; values start at 0
                found.add("windows")
            else:  # so does a window at the start of 1970
                found.update(["values"] if until > _YEAR_US else ["values", "windows"])
    return found
