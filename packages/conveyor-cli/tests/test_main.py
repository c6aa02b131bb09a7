import importlib
import os
import pkgutil
import re
import subprocess
import sys

import click
import pytest
from click.testing import CliRunner

from conveyor_cli import commands
from conveyor_cli.commands.get import get
from conveyor_cli.main import COMMANDS, cli
from conveyor_cli.processes import program


def invoke(*arguments: str) -> tuple[int, str]:
    result = CliRunner().invoke(cli, arguments)
    return result.exit_code, result.output


@pytest.mark.long
@pytest.mark.parametrize("name", COMMANDS)
def test_each_command_helps_by_examples(name: str) -> None:
    """Each help has examples, and its first sentence matches the summary in the group's help."""
    code, output = invoke(name, "--help")
    assert code == 0
    assert f"  conveyor {name}" in output
    command = cli.get_command(None, name)  # type: ignore[arg-type]
    assert command is not None
    assert (command.help or "").split("\n\n")[0].replace("\n", " ") == COMMANDS[name][1]


def test_the_groups_help_names_commands_and_exit_codes() -> None:
    """The help tells newcomers where to start, and lists the exit codes for scripts."""
    code, output = invoke("--help")
    assert code == 0
    for word in (*COMMANDS, "Get started:", "Exit codes:", "CONVEYOR_ENDPOINT"):
        assert word in output


def test_the_help_lists_every_command_in_exactly_one_section() -> None:
    """The commands are taken from their modules, so one that is in no section fails the test."""
    defined = {
        value
        for module in pkgutil.iter_modules(commands.__path__, f"{commands.__name__}.")
        for value in vars(importlib.import_module(module.name)).values()
        if isinstance(value, click.Command)
    }
    nested = {inner for one in defined for inner in getattr(one, "commands", {}).values()}
    listing = invoke("--help")[1].partition("Show this message and exit.")[2]
    listing = listing.partition("Get started:")[0]
    titles = re.findall(r"^(\w+):$", listing, re.MULTILINE)
    assert titles == ["Build", "Run", "Observe", "Repair", "Secure", "Administer"]
    listed = re.findall(r"^  (\S+)", listing, re.MULTILINE)
    assert sorted(listed) == sorted(str(one.name) for one in defined - nested)


def test_the_version_is_the_distributions() -> None:
    """--version names the program."""
    code, output = invoke("--version")
    assert code == 0
    assert output.startswith("conveyor, version 0.")


@pytest.mark.parametrize(
    ("arguments", "hint"),
    [
        (["aply"], "Did you mean 'apply'?"),
        (["get", "pipelnes"], "did you mean pipelines?"),
        (["get"], "Missing argument 'KIND'"),
        (["-e", "nowhere", "get", "pipelines"], "host:port"),
        (["get", "pipelines", "-o", "xml"], "'table', 'json', 'yaml'"),
        (["apply"], "Missing option '-f'"),
        (["delete"], "give KIND and NAME, or -f"),
        (["delete", "pipeline", "a", "-f", "b"], "not both"),
        (["schema", "Pipelin"], "Pipelin"),
        (["completion", "tcsh"], "tcsh"),
    ],
)
def test_a_wrong_command_line_exits_with_2(arguments: list[str], hint: str) -> None:
    """The message suggests the correct form."""
    code, output = invoke(*arguments)
    assert code == 2
    assert hint in output


@pytest.mark.parametrize("word", ["pipeline", "pipelines", "PIPELINE"])
def test_kinds_are_singular_or_plural(word: str) -> None:
    """Both forms are accepted."""
    kind = next(p.type for p in get.params if p.name == "kind")
    assert kind.convert(word, None, None) == "pipelines"


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_completion_scripts(shell: str) -> None:
    """Each shell gets a script that calls back this program."""
    code, output = invoke("completion", shell)
    assert code == 0
    assert "_CONVEYOR_COMPLETE" in output


@pytest.mark.long
@pytest.mark.processes
def test_completion_offers_commands_and_kinds() -> None:
    """The installed program responds to completion requests."""

    def completed(words: str) -> str:
        environment = {
            "_CONVEYOR_COMPLETE": "bash_complete",
            "COMP_WORDS": words,
            "COMP_CWORD": str(words.count(" ")),
        }
        done = subprocess.run(
            [program("conveyor")], env=environment, capture_output=True, text=True, check=False
        )
        return done.stdout

    assert "plain,apply" in completed("conveyor ap")
    assert "plain,pipelines" in completed("conveyor get pi")


@pytest.mark.processes
def test_help_needs_no_grpc() -> None:
    """--help stays fast because it imports nothing heavy."""
    code = (
        "import sys; from conveyor_cli.main import cli; cli(['--help'], standalone_mode=False);"
        "sys.exit(bool({'grpc', 'pydantic', 'rich'} & set(sys.modules)))"
    )
    assert (
        subprocess.run([sys.executable, "-c", code], check=False, capture_output=True).returncode
        == 0
    )


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.parametrize("command", ["get", "status", "why"])
def test_a_command_that_shows_imports_little(command: str) -> None:
    """It does not import what only routers and manifest parsing need, even with a certificate."""
    code = (
        f"import sys, conveyor_cli.commands.{command}, conveyor_grpc.identity.credentials;"
        "sys.exit(bool({'conveyor_raft.node', 'pydantic'} & set(sys.modules)))"
    )
    assert subprocess.run([sys.executable, "-c", code], check=False).returncode == 0


@pytest.mark.long
def test_schema_prints_json_schema() -> None:
    """The kind is case-insensitive, and the default is the manifest schema."""
    code, output = invoke("schema", "pipeline")
    assert code == 0
    assert '"$schema"' in output
    assert invoke("schema")[1].startswith("{")


@pytest.mark.long
@pytest.mark.processes
def test_only_scan_needs_pyarrow_and_says_how_to_install_it() -> None:
    """pyarrow is an extra, because it is as large as all other dependencies together."""

    def run(*arguments: str, **environment: str) -> subprocess.CompletedProcess[str]:
        code = (
            "import sys; sys.modules['pyarrow'] = None; from conveyor_cli.main import main; main()"
        )
        return subprocess.run(
            [sys.executable, "-c", code, *arguments],
            capture_output=True,
            text=True,
            env={**os.environ, **environment},
        )

    refused = run("scan", "positions")
    assert refused.returncode == 2
    assert "next: install conveyor-cli with its `scan` extra" in refused.stderr
    completed = run(COMP_WORDS="conveyor ", COMP_CWORD="1", _CONVEYOR_COMPLETE="bash_complete")
    assert not completed.stderr
    assert "plain,backup" in completed.stdout.split()  # Every other command can be imported.
    assert "plain,scan" not in completed.stdout.split()
