"""A fixture that invokes the command line."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from click.testing import CliRunner, Result

from conveyor_raft.cli.group import cli

Run = Callable[..., Result]


@pytest.fixture
def run() -> Run:
    """Invoke `conveyor-raft` with arguments, and with `typed` as standard input."""

    def call(*words: object, typed: str | None = None, code: int = 0) -> Result:
        result = CliRunner().invoke(cli, [str(word) for word in words], input=typed)
        if result.exception is not None and not isinstance(result.exception, SystemExit):
            raise result.exception
        assert result.exit_code == code, result.output
        return result

    return call
