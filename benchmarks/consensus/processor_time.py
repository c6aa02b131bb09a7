"""The CPU time of other processes, including children such as a router's Raft process."""

from __future__ import annotations

import os
from pathlib import Path

from conveyor_cli.processes import children_of

TICKS_PER_S = os.sysconf("SC_CLK_TCK")


def processor_seconds(pid: int) -> float:
    """Return the user and system time that a process and its living children have used."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    own = (int(fields[11]) + int(fields[12])) / TICKS_PER_S
    return own + sum(map(processor_seconds, children_of(pid)))
