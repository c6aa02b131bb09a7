"""The command line of `conveyor check-service`. The sidecar's tests cover the checks."""

import pytest
from click.testing import CliRunner

from conveyor_cli.main import cli


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["50058"], "expected HOST:PORT"),
        (["unix:none", "--config", "rate"], "expected KEY=VALUE"),
        (["unix:none", "--record", "{}", "--key", "id"], "the field 'id' is missing"),
        (["unix:none", "--records", "-"], "has no records"),
        (["unix:none", "--stop", "0"], "--stop"),
    ],
)
def test_an_invalid_option_is_a_usage_error(arguments: list[str], message: str) -> None:
    result = CliRunner().invoke(cli, ["check-service", *arguments], input="\n")
    assert result.exit_code == 2
    assert message in result.output


@pytest.mark.long
def test_an_unreachable_service_is_unavailable() -> None:
    result = CliRunner().invoke(cli, ["--timeout", "0.1", "check-service", "unix:none"])
    assert result.exit_code == 4
    assert "cannot connect to unix:none" in result.output
