"""This sidecar's dead letters: the record format, per-pipeline logs, and the store."""

from conveyor_sidecar.dead_letters.dead_letter import (
    Damage,
    DeadLetter,
    encode_entry,
    read_dead_letters,
    segments,
)
from conveyor_sidecar.dead_letters.groups import group_of
from conveyor_sidecar.dead_letters.store import (
    DeadLetterLimits,
    DeadLetterStore,
    KeptLetter,
    folder_name,
)

__all__ = [
    "Damage",
    "DeadLetter",
    "DeadLetterLimits",
    "DeadLetterStore",
    "KeptLetter",
    "encode_entry",
    "folder_name",
    "group_of",
    "read_dead_letters",
    "segments",
]
