"""A key-value state machine with compare-and-set, ranges, expiry and watches."""

from conveyor_raft.machines.key_value.commands import (
    KeyValueCommand,
    KeyValueOperation,
    KeyValueResult,
)
from conveyor_raft.machines.key_value.keys import prefix_end
from conveyor_raft.machines.key_value.machine import KeyValueStateMachine
from conveyor_raft.machines.key_value.state import KeyValueState
from conveyor_raft.machines.key_value.watching import (
    KeyValueChange,
    KeyValueWatcher,
    KeyValueWatchOverrun,
)

__all__ = [
    "KeyValueChange",
    "KeyValueCommand",
    "KeyValueOperation",
    "KeyValueResult",
    "KeyValueState",
    "KeyValueStateMachine",
    "KeyValueWatchOverrun",
    "KeyValueWatcher",
    "prefix_end",
]
