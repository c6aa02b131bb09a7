"""The time and memory that a run used."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

from consensus.processor_time import processor_seconds

from conveyor_cli.processes import children_of


@dataclass(frozen=True)
class Measurement:
    """One run of one variant.

    Attributes:
        seconds: The elapsed time, without start-up except for `start_seconds`.
        cpu_seconds: The CPU time of each program during `seconds`.
        peak_mib: The peak resident memory of each Conveyor program.
        start_seconds: The part of `seconds` until a connector host's worker was listening.
    """

    seconds: float
    cpu_seconds: Mapping[str, float] = field(default_factory=dict)
    peak_mib: Mapping[str, float] = field(default_factory=dict)
    start_seconds: float = 0.0


class Usage:
    """Measures named processes and their children from now on."""

    def __init__(self, pids: Mapping[str, int]) -> None:
        self._pids = pids
        self._before = {name: processor_seconds(pid) for name, pid in pids.items()}

    def measurement(self, seconds: float) -> Measurement:
        """Return what the processes, which must still be running, have used."""
        return Measurement(
            seconds,
            {name: processor_seconds(pid) - self._before[name] for name, pid in self._pids.items()},
            {name: peak_mib(pid) for name, pid in self._pids.items()},
        )


def peak_mib(pid: int) -> float:
    """Return the sum of the peak resident sizes of a process and its children.

    This is an upper bound: the peaks need not coincide, and shared pages count in each process.
    """
    found = re.search(r"VmHWM:\s*(\d+) kB", Path(f"/proc/{pid}/status").read_text())
    return (int(found[1]) / 1024 if found else 0.0) + sum(map(peak_mib, children_of(pid)))
