"""`conveyor checkpoint trigger --every` continues until it is stopped."""

from __future__ import annotations

import click
import pytest

from conveyor_cli.commands.checkpoint import _repeat
from conveyor_cli.errors import CommandFailed, ExitCode


def test_one_that_fails_is_told_and_the_next_is_tried(capsys: pytest.CaptureFixture[str]) -> None:
    """Ctrl-C ends it with the usual exit code."""
    outcomes = iter([CommandFailed("the bucket is unavailable"), None, KeyboardInterrupt()])

    def taken() -> None:
        if (outcome := next(outcomes)) is not None:
            raise outcome

    with pytest.raises(click.exceptions.Exit) as ended:
        _repeat(taken, 0.01)
    assert ended.value.exit_code == ExitCode.INTERRUPTED
    assert "the bucket is unavailable" in capsys.readouterr().err
    assert not [*outcomes]
