"""Dead letters for closed windows, due timers and unmatched join rows that cannot be emitted.

The failed entries move to the state `UNEMITTED`, in the transaction of the record that closed them.
The dead letter describes them and refers to them by an ID. A redrive moves them back and leaves a
tombstone. So a window of any size is kept, and it is emitted once even if a crash has duplicated
its dead letter.
"""

from __future__ import annotations

import json
import traceback
from collections.abc import Hashable, Sequence
from hashlib import blake2b
from time import time_ns
from typing import NamedTuple

from conveyor_sdk.carrier.dead_letter_routes import dead_letter_route
from conveyor_sdk.errors import Outcome, Reject
from conveyor_sdk.handlers.calls.failures import kind_of, valid_text
from conveyor_sdk.handlers.transactional.item_outputs import record_key
from conveyor_sdk.record import Record
from conveyor_sdk.state.backends.persistent_values import FOREVER
from conveyor_sdk.state.backends.state_table import Entry
from conveyor_sdk.state.emissions import Item, unit_of
from conveyor_sdk.state.state import State
from conveyor_sdk.state.window_kinds import microseconds, time_of
from conveyor_sdk.values.json_forms import depicted

UNEMITTED = "unemitted windows"
"""The name of the state."""
LETTER_TYPE = "conveyor.unemitted"
"""The type of the dead letter's record."""
_TOMBSTONE = "null"
_TOMBSTONE_US = microseconds("30d")
_TOMBSTONES_AT_ONCE = 100
UNKEYED = "$failure "
"""Begins the key of failed results that have none of their own, such as those of a query."""
_EXCERPT_MAX = 1_000
"""Characters of the key and the value in a dead letter."""
_DETAIL_MAX = 2_000


class Restored(NamedTuple):
    """The entries that a redrive has restored.

    Attributes:
        units: Their units; see `Item.unit`. Empty if an earlier redrive has restored them.
        description: A description for messages.
        by_at_end: Whether they failed in the `at_end` function, called before the end of input.
    """

    units: frozenset[Hashable]
    description: str = ""
    by_at_end: bool = False


def set_aside(
    state: State, items: Sequence[Item], error: BaseException, record_id: bytes, *, by_at_end: bool
) -> Record[object]:
    """Store the items of a failed unit, and return the output that becomes their dead letter.

    Args:
        state: The state from which they were taken.
        items: One item, or a group.
        error: Why they cannot be emitted.
        record_id: The ID of the record that closed them.
        by_at_end: See `Restored`.
    """
    first, description = items[0], valid_text(_described(items))
    kept = json.dumps(
        {
            "name": first.name,
            "description": description,
            "by_at_end": by_at_end,
            "entries": [item.entry for item in items],
        }
    )
    letter_id = blake2b(record_id + kept.encode(), digest_size=16).hexdigest()
    state.entries(UNEMITTED).put(Entry(f'"{letter_id}"', 0, FOREVER, kept))
    trace = "" if isinstance(error, Outcome) else "".join(traceback.format_exception(error))
    return Record(
        {"id": letter_id, "what": description, "stored": first.entry.value[:_EXCERPT_MAX]},
        key=record_key(first.key)[:_EXCERPT_MAX],
        type=LETTER_TYPE,
        event_time=time_of(first.moment),
        route=dead_letter_route(
            f"cannot emit {description}: {kind_of(error)[1]}", valid_text(trace)[-_DETAIL_MAX:]
        ),
    )


def restore(state: State, payload: bytes) -> Restored:
    """Move the entries of a redriven dead letter back to their state.

    Raises:
        Reject: The state does not have them.
    """
    letter, unemitted = json.loads(payload), state.entries(UNEMITTED)
    found = unemitted.at(json.dumps(letter["id"]), 0)
    if found is None:
        raise Reject(
            f"the state of this stage does not contain {letter['what']}: it was reset or restored"
            " from a checkpoint, or this instance has another database. If the state is gone, drop"
            " this dead letter."
        )
    if found.value == _TOMBSTONE:
        return Restored(frozenset())
    kept, now = json.loads(found.value), time_ns() // 1_000
    name, units = kept["name"], set()
    entries = state.entries(name)
    for key, start, end, value in kept["entries"]:
        # Trailing spaces give the same JSON key a row of its own, which neither replaces a newer
        # timer of that key nor is replaced by one.
        entry = Entry(f"{key} ", start, end, value)
        while entries.at(entry.key, start) is not None:
            entry = entry._replace(key=f"{entry.key} ")
        entries.put(entry)
        units |= {unit_of(name, entry, is_grouped=grouped) for grouped in (False, True)}
    unemitted.take_ended(now, _TOMBSTONES_AT_ONCE, FOREVER)
    unemitted.put(Entry(found.key, 0, now + _TOMBSTONE_US, _TOMBSTONE))
    return Restored(frozenset(units), kept["description"], kept["by_at_end"])


def _described(items: Sequence[Item]) -> str:
    first = items[0]
    when = time_of(first.moment).isoformat()
    if first.noun == "window":
        start, end = (time_of(moment).isoformat() for moment in first.entry[1:3])
        when = start if start == end else f"{start} to {end}"
    if isinstance(first.key, str) and first.key.startswith(UNKEYED):
        return f"the results at {when}" if first.entry.start else "a result"
    others = f" (and {len(items) - 1} more that close together)" if len(items) > 1 else ""
    return f"the {first.noun} of key {depicted(first.key)} at {when}{others} in {first.name!r}"
