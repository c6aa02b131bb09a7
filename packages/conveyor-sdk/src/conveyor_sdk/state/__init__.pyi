"""State that a transform keeps between records: values, lists, maps, windows, timers, joins."""

from .ended_entries import Late
from .joins import Join, Pair
from .keyed.keyed_lists import KeyedList, KeyedLists
from .keyed.keyed_maps import KeyedMap, KeyedMaps
from .state import State
from .timers import Timer, Timers
from .window_kinds import WindowKind, session, sliding, tumbling
from .windows import Window, Windows

__all__ = [
    "Join",
    "KeyedList",
    "KeyedLists",
    "KeyedMap",
    "KeyedMaps",
    "Late",
    "Pair",
    "State",
    "Timer",
    "Timers",
    "Window",
    "WindowKind",
    "Windows",
    "session",
    "sliding",
    "tumbling",
]
