"""The driver can safely skip a turn while the core waits for peers or entries."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from typing import Any

import pytest

from conveyor_raft.core.messages import AppendAck
from conveyor_raft.core.output import Output
from conveyor_raft.core.raft_core import RaftCore
from conveyor_raft.testing.running import run_seed

INPUTS = (
    *("step", "propose", "change_membership", "read", "transfer", "on_written", "on_write_failed"),
    *("on_applied", "on_snapshot_installed", "on_snapshot_sent", "on_peer", "on_snapshot_created"),
    *("compact", "reconfigure"),
)


def is_told_aside(name: str, arguments: tuple[Any, ...]) -> bool:
    """Return whether the driver may skip the turn after this input."""
    return name == "on_written" or (name == "step" and isinstance(arguments[0].body, AppendAck))


@pytest.mark.long
def test_the_turn_that_is_left_out_would_have_nothing_to_do(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """In simulations with faults, every turn that could be skipped has an empty output."""
    quiet: dict[RaftCore, set[bool]] = {}  # The `write` values for which a turn is empty.
    seen: Counter[str] = Counter()

    def watch(name: str) -> None:
        take_in = getattr(RaftCore, name)

        def watched(core: RaftCore, *arguments: Any, **options: Any) -> Any:
            rests = {True, False} if name == "on_applied" and core.awaits_entries else set()
            answer = take_in(core, *arguments, **options)
            if is_told_aside(name, arguments):
                rests = {write for write in (True, False) if core.awaits_others(write=write)}
            quiet[core] = quiet.get(core, {True, False}) & rests
            seen[name] += bool(quiet[core])
            return answer

        monkeypatch.setattr(RaftCore, name, watched)

    take = RaftCore.take

    def checked(core: RaftCore, *, write: bool = True) -> Output:
        deadline = core.next_deadline
        due = deadline is not None and core._replica.now_ms >= deadline
        out = take(core, write=write)
        if write in quiet.pop(core, set()) and not due:
            assert replace(out, finished=[]) == Output()
            seen[f"turns, write={write}"] += 1
        return out

    for name in INPUTS:
        watch(name)
    monkeypatch.setattr(RaftCore, "take", checked)
    for seed in range(6):
        result = run_seed(seed, events=2_000)
        assert not result.failure, result.failure
    turns = ("turns, write=True", "turns, write=False")
    assert min(seen[name] for name in ("step", "on_written", "on_applied", *turns)) > 10, seen
