"""Help, shell completion and usage errors of the command line."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from conveyor_raft.cli.group import COMMANDS, cli


def invoke(*words: str) -> tuple[int, str]:
    result = CliRunner().invoke(cli, words)
    return result.exit_code, result.output


@pytest.mark.parametrize("name", COMMANDS)
def test_each_command_helps_by_examples(name: str) -> None:
    """Each command's help has an example, and its summary matches the group's help."""
    code, output = invoke(name, "--help")
    assert code == 0
    assert f"  conveyor-raft {name}" in output
    command = cli.get_command(None, name)  # type: ignore[arg-type]
    assert command is not None
    assert (command.help or "").split("\n\n")[0].replace("\n", " ") == COMMANDS[name][1]


def test_the_groups_help_names_commands_and_exit_codes() -> None:
    code, output = invoke("--help")
    assert code == 0
    for word in (*COMMANDS, "Getting started:", "Exit codes:"):
        assert word in output


@pytest.mark.parametrize(
    ("words", "hint"),
    [
        (["statsu"], "Did you mean 'status'?"),
        (["status", "-e", "nowhere"], "is not host:port"),
        (["status", "-e", "host:99999"], "is not host:port"),
        (["status", "-o", "xml"], "'table', 'json'"),
        (["status", "--tls-ca", __file__], "together"),
        (["status", "-e", "http://host:7001"], "is not host:port"),
        (["members", "--add", "4"], "'4' is not ID=HOST:PORT"),
        (["transfer", "--to", "0"], "--to"),
        (["backup"], "give exactly one of FILE, --list and --delete"),
        (["backup", "a", "--list"], "exactly one of"),
        (["restore"], "Missing argument 'FILE'"),
        (["restore", __file__, "--node-id", "1"], "require --data-dir"),
        (["restore", __file__, "--data-dir", "d"], "requires --node-id"),
        (["restore", __file__, "--data-dir", "d", "--node-id", "1"], "requires --member"),
        (
            ["restore", __file__, "--data-dir", "d", "--node-id", "1", "--member", "one=a:1"],
            "not ID=HOST:PORT",
        ),
        (
            ["restore", __file__, "--data-dir", "d", "--node-id", "1", "--member", "1=a"],
            "is not host:port",
        ),
        (["recover"], "Missing argument 'DIRECTORY'"),
        (["completion", "tcsh"], "tcsh"),
    ],
)
def test_a_wrong_command_line_exits_with_2(words: list[str], hint: str) -> None:
    """A usage error exits with status 2 and a hint."""
    code, output = invoke(*words)
    assert code == 2, output
    assert hint in output


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_completion_scripts(shell: str) -> None:
    """Each shell gets a script that calls back this program."""
    code, output = invoke("completion", shell)
    assert code == 0
    assert "_CONVEYOR_RAFT_COMPLETE" in output


def python(code: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)


@pytest.mark.long
@pytest.mark.processes
def test_completion_offers_commands() -> None:
    done = python(
        "import os, sys; os.environ.update(_CONVEYOR_RAFT_COMPLETE='bash_complete',"
        " COMP_WORDS='conveyor-raft st', COMP_CWORD='1');"
        "from conveyor_raft.cli.main import main; main()"
    )
    assert "plain,status" in done.stdout


WITHOUT = """
import importlib.abc, sys

class Hidden(importlib.abc.MetaPathFinder):
    def find_spec(self, name, path, target=None):
        if name.split(".")[0] == "click":
            raise ModuleNotFoundError(name, name="click")

sys.meta_path.insert(0, Hidden())
from conveyor_raft.cli.main import main
main()
"""


@pytest.mark.processes
def test_without_click_the_command_says_what_to_install() -> None:
    done = python(WITHOUT)
    assert done.returncode == 2
    assert "install conveyor-raft with the `cli` extra" in done.stderr


@pytest.mark.long
@pytest.mark.processes
def test_a_mistake_of_ours_is_told_from_a_refusal() -> None:
    """An internal error exits with status 70 and asks for a bug report."""
    done = python(
        "import sys; from conveyor_raft.cli import options\n"
        "def broken(work):\n    work.close(); raise KeyError('ours')\n"
        "options.run = broken\n"
        "sys.argv[1:] = ['status']\n"
        "from conveyor_raft.cli.main import main; main()"
    )
    assert done.returncode == 70
    assert "please report it" in done.stderr


def test_the_version_is_the_distributions() -> None:
    """--version names the program."""
    code, output = invoke("--version")
    assert code == 0
    assert output.startswith("conveyor-raft, version 0.")


def test_nobody_answers(run: Any) -> None:
    """An unreachable node exits with status 4, its address and a suggestion."""
    for words in (["status"], ["members"], ["transfer"], ["backup", "--list"]):
        result = run(*words, "-e", "127.0.0.1:1", "--timeout", "5", code=4)
        assert "no response from 127.0.0.1:1" in result.output
        assert "next: check that a node is running there" in result.output


def test_a_path_may_begin_with_the_home_folder(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The command expands `~` itself, because shells do not after `--tls-cert=`."""
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / "node.pem").touch()
    result = CliRunner().invoke(cli, ["status", "--tls-cert=~/node.pem"])
    assert "give --tls-cert, --tls-key and --tls-ca together" in result.output
    result = CliRunner().invoke(cli, ["inspect", "~nobody-here/data"])
    assert "cannot expand ~nobody-here" in result.output
