"""What a transform remembers from record to record: values, lists, maps, windows, timers, joins."""

from conveyor_sdk.state.ended_entries import Late
from conveyor_sdk.state.joins import Join, Pair
from conveyor_sdk.state.keyed_lists import KeyedList, KeyedLists
from conveyor_sdk.state.keyed_maps import KeyedMap, KeyedMaps
from conveyor_sdk.state.state import State
from conveyor_sdk.state.timers import Timer, Timers
from conveyor_sdk.state.window_kinds import WindowKind, session, sliding, tumbling
from conveyor_sdk.state.windows import Window, Windows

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
