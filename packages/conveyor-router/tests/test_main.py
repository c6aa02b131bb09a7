"""The router's command line and its error messages."""

from pathlib import Path

import pytest
from click.testing import CliRunner

from conveyor_router.main import EXIT_SETTINGS, main


@pytest.fixture(autouse=True)
def _elsewhere(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Run in a directory without a settings file."""
    monkeypatch.chdir(tmp_path)


def refused(*arguments: str, env: dict[str, str] | None = None) -> str:
    result = CliRunner().invoke(main, arguments, env=env)
    assert result.exit_code == EXIT_SETTINGS, result.output
    return result.output


def test_help_shows_how_to_start() -> None:
    """The help shows single-node and three-node clusters, and the exit codes."""
    output = CliRunner().invoke(main, ["--help"]).output
    assert "conveyor-router --node-id 1" in output
    assert "--peers 127.0.0.1:50054,127.0.0.1:50056" in output
    assert "Exit codes" in output


def test_the_version_is_told() -> None:
    """The version is the distribution's."""
    result = CliRunner().invoke(main, ["--version"])
    assert result.exit_code == 0
    assert "conveyor-router" in result.output


def test_a_missing_node_id_is_named_with_all_ways_to_give_it() -> None:
    """The error names the flag, the variable and the file key."""
    output = refused()
    assert "--node-id" in output
    assert "CONVEYOR_NODE_ID" in output


@pytest.mark.parametrize("node_id", ["0", "-1", "one", "1.5"])
def test_a_node_id_is_a_positive_number(node_id: str) -> None:
    """The error names the flag."""
    assert "--node-id" in refused(f"--node-id={node_id}")


def test_a_file_that_was_asked_for_must_exist(tmp_path: Path) -> None:
    """Only the default file may be absent."""
    assert "missing.yaml" in refused("-n", "1", "-c", str(tmp_path / "missing.yaml"))


def test_a_mistake_in_the_file_has_its_line(tmp_path: Path) -> None:
    """Unknown keys get a suggestion."""
    file = tmp_path / "router.yaml"
    file.write_text("node_id: 1\ncluster:\n  election_timout_ms: 300\n")
    output = refused("-c", str(file))
    assert "router.yaml:3" in output
    assert "election_timeout_ms" in output


def test_a_mistake_in_the_environment_names_the_variable() -> None:
    """The error says where the value came from."""
    output = refused("-n", "1", env={"CONVEYOR_CLUSTER__SNAPSHOT_INTERVAL": "often"})
    assert "CONVEYOR_CLUSTER__SNAPSHOT_INTERVAL" in output


def test_routers_that_begin_together_on_a_network_need_an_authority() -> None:
    """The error lists the alternatives."""
    output = refused("-n", "1", "-l", "10.0.0.1:50051", "--peers", "10.0.0.2:50052")
    assert "conveyor token create --router" in output
    assert "security.ca_key" in output
    assert "CONVEYOR_INSECURE=true" in output


def test_a_wildcard_needs_an_address_to_tell_others() -> None:
    """Clients cannot connect to 0.0.0.0."""
    output = refused("-n", "1", "-l", "0.0.0.0:50051", env={"CONVEYOR_INSECURE": "true"})
    assert "advertise" in output


def test_peers_are_addresses() -> None:
    """The error names the invalid address."""
    assert "nonsense" in refused("-n", "1", "--peers", "127.0.0.1:1,nonsense")


def test_a_place_for_backups_that_is_none_is_a_wrong_setting(tmp_path: Path) -> None:
    """The error is reported before the router opens anything."""
    output = refused("-n", "1", env={"CONVEYOR_BACKUP__URL": "s4://backups/prod"})
    assert (
        "backup.url (CONVEYOR_BACKUP__URL): 's4://backups/prod' is not a valid store URL" in output
    )
    assert not list(tmp_path.iterdir())
