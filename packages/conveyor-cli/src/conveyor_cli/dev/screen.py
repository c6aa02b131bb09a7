"""The output of `conveyor dev`: log lines prefixed with their origin, and pipeline status.

On a terminal, the pipelines are a table that stays at the bottom. Otherwise, a line is printed
whenever a pipeline's state changes, and at growing intervals while only its counters change.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from types import TracebackType
from typing import TYPE_CHECKING

import click

from conveyor_cli.display.lines import Group, Text
from conveyor_cli.display.output import console_for_output, table
from conveyor_cli.errors import shown
from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_operations.overview.breakers import open_breaker
from conveyor_operations.overview.data import rate_of
from conveyor_operations.overview.figures import count, dead_letters_command
from conveyor_operations.overview.policies import policies_of, policy_sentence
from conveyor_operations.overview.why import WAITS_FOR_SECRET, WAITS_FOR_TABLES, is_stuck
from conveyor_sdk.carrier.policy_report import Impact

if TYPE_CHECKING:
    from rich.live import Live

NAME_WIDTH = 14
PAUSE_S = (1.0, 30.0)
"""The initial and maximum interval between status lines that differ only in their counters."""
PENDING_GRACE_S = 5.0
"""A pipeline is briefly pending whenever its services start, so only a longer wait is shown."""

_COLOURS = ("cyan", "magenta", "blue", "yellow", "green")
_COLUMNS = ("PIPELINE", "PHASE", "READ", "WRITTEN", "FILTERED", "DEAD", "RATE/S", "LAST ERROR")


class Screen:
    """The session's standard output. Use it as a context manager, which restores the terminal."""

    def __init__(self) -> None:
        self._console = console_for_output()
        self._live: Live | None = None
        self._names: dict[str, str] = {}
        self._told: dict[str, _LastStatus] = {}
        self._policy_states: dict[tuple[str, ...], str] = {}

    def __enter__(self) -> Screen:
        if self._console.is_terminal:
            from rich.live import Live  # noqa: PLC0415 - for terminals only

            self._live = Live(console=self._console, auto_refresh=False, transient=True)
            self._live.start()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if self._live is not None:
            self._live.stop()

    def say(self, name: str, text: str, colour: str = "") -> None:
        """Print lines from one origin. `text` may contain click styles, but no other escapes."""
        own = self._names.setdefault(name, _COLOURS[len(self._names) % len(_COLOURS)])
        front = click.style(f"{shown(name):<{NAME_WIDTH}} │ ", fg=own)
        for line in text.splitlines():
            self._print(front + (click.style(line, fg=colour) if colour else line))

    def relay(self, name: str, line: str) -> None:
        """Receive a log line of the router or the sidecar. It stays in their log files only."""

    def print_record(self, line: str) -> None:
        """Print a line of the `stdout` sink without a prefix, so that it can be piped."""
        if self._live is None:
            click.echo(line)
        else:
            self._live.console.print(shown(line), soft_wrap=True)

    def show(self, pipelines: Sequence[wire.PipelineStatusResponse]) -> None:
        """Show the current status of the pipelines."""
        for one in pipelines:
            if one.summary.phase == "Running":
                self._say_policies(one)
        if self._live is not None:
            rows = [_row(one) for one in pipelines]
            # The terminal echoes ^C after the last line, so that line must be short.
            end = Text("Ctrl-C stops everything", style="dim")
            self._live.update(Group(table(_COLUMNS, rows), end), refresh=True)
            return
        for one in pipelines:
            now = time.monotonic()
            if self._told.setdefault(one.pipeline, _LastStatus(now)).is_due(one, now):
                self._say_status(one, _line(one))

    def sum_up(self, pipelines: Sequence[wire.PipelineStatusResponse]) -> None:
        """Print each pipeline's final counts."""
        for one in pipelines:
            self._say_status(one, f"in this run: {_numbers(one)}")

    def _say_policies(self, status: wire.PipelineStatusResponse) -> None:
        """Print each step of a canary, and a policy that starts to warn or to slow its stage."""
        for stage in status.stages:
            for report in policies_of(stage):
                key = (status.pipeline, stage.stage, report.policy, report.subject)
                # The status line already shows a policy that blocks its stage.
                matters = report.policy == "canary" or Impact.NONE < report.impact < Impact.BLOCKS
                if matters and self._policy_states.get(key) != report.state:
                    self._policy_states[key] = report.state
                    self._say_status(status, shown(policy_sentence(stage, report)))

    def _say_status(self, status: wire.PipelineStatusResponse, text: str) -> None:
        self.say(status.pipeline.removeprefix("default/"), text)

    def _print(self, line: str) -> None:
        if self._live is None:
            click.echo(line)
            return
        from rich.text import Text as RichText  # noqa: PLC0415 - for terminals only

        self._live.console.print(RichText.from_ansi(line, overflow="fold"))


class _LastStatus:
    """Tracks the last status line of a pipeline, to decide when the next one is due."""

    def __init__(self, now: float) -> None:
        self._waits_since = now
        self._line = ""
        self._state: tuple[str, ...] = ()
        self._at = 0.0
        self._pause = PAUSE_S[0]

    def is_due(self, status: wire.PipelineStatusResponse, now: float) -> bool:
        """Return whether to print the status now, and if so, record it as printed."""
        if status.summary.paused_for:  # A checkpoint pauses the pipeline briefly.
            return False
        if status.summary.phase != "Pending":
            self._waits_since = now
        elif now < self._waits_since + PENDING_GRACE_S:
            return False
        line, state = _line(status), (status.summary.phase, _trouble(status))
        if line == self._line:
            self._pause = PAUSE_S[0]
            return False
        if state == self._state and now < self._at + self._pause:
            return False
        self._pause = PAUSE_S[0] if state != self._state else min(2 * self._pause, PAUSE_S[1])
        self._line, self._state, self._at = line, state, now
        return True


def _row(status: wire.PipelineStatusResponse) -> tuple[object, ...]:
    read, written, filtered, dead = counts(status)
    rates = [rate_of(stage) for stage in status.stages if stage.kind == "Source"]
    return (
        status.pipeline.removeprefix("default/"),
        status.summary.phase,
        *(count(number) for number in (read, written, filtered, dead)),
        None if None in rates else count(sum(filter(None, rates))),
        _trouble(status),
    )


def _line(status: wire.PipelineStatusResponse) -> str:
    trouble = _trouble(status)
    return f"{status.summary.phase}: {_numbers(status)}" + (f"; {trouble}" if trouble else "")


def _numbers(status: wire.PipelineStatusResponse) -> str:
    read, written, filtered, dead = map(count, counts(status))
    letters = "dead letter" if dead == "1" else "dead letters"
    numbers = f"{read} read, {written} written, {filtered} filtered, "
    if absorbed := consumed(status):
        numbers += f"{count(absorbed)} consumed by stateful stages, "
    numbers += f"{dead} {letters}"
    if status.dead_letters_kept:
        command = dead_letters_command(status.pipeline)
        numbers += f" (`{command}` shows {count(status.dead_letters_kept)})"
    return numbers


def consumed(status: wire.PipelineStatusResponse) -> int:
    """Return how many inputs of stateful stages had no output of their own."""
    return sum(stage.total.consumed for stage in status.stages)


def counts(status: wire.PipelineStatusResponse) -> tuple[int, int, int, int]:
    """Return how many records were read, written, filtered and dead-lettered."""
    read = sum(stage.total.records_in for stage in status.stages if stage.kind == "Source")
    written = sum(stage.total.records_out for stage in status.stages if stage.kind == "Sink")
    filtered = sum(stage.total.filtered - stage.total.consumed for stage in status.stages)
    return read, written, filtered, sum(stage.total.dead_lettered for stage in status.stages)


def _trouble(status: wire.PipelineStatusResponse) -> str:
    """Return why the pipeline is waiting, or the last error of its worst stage.

    An error is ignored if its stage has recovered without dead-lettering any record.
    """
    failing = [stage for stage in status.stages if stage.total.last_error]
    blocked = list(filter(_is_blocked, failing))
    lossy = [stage for stage in failing if stage.total.dead_lettered]
    worst = max(blocked or lossy, key=_failures, default=None)
    prefix = "" if blocked else "earlier error in "
    error = "" if worst is None else f"{prefix}{worst.stage}: {worst.total.last_error}"
    if breaker := open_breaker(status):
        error = f"{breaker.problem}; {breaker.remedy}"
    return shown(" ".join((status.summary.reason or error).split()))[:400]


def _is_blocked(stage: wire.StageStatus) -> bool:
    """Return whether a stage's last error still blocks it."""
    total = stage.total
    waits = total.last_error.startswith((*WAITS_FOR_SECRET, WAITS_FOR_TABLES))
    return waits or is_stuck(total) or _failures(stage)[0] > 0


def _failures(stage: wire.StageStatus) -> tuple[int, int]:
    """Return the amount of work that is currently failing, and the number of dead letters."""
    total = stage.total
    return total.put_off + total.unread + total.letters_refused, total.dead_lettered
