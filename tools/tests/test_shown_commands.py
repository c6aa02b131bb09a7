"""Every Conveyor command in the manual and READMEs uses existing subcommands and options.

Other tests run most of these commands. This one also covers those that are never run.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import click
import pytest

from conveyor_cli.main import cli
from conveyor_connectors.host.main import main as connector_host
from conveyor_kubernetes.main import main as kubernetes
from conveyor_raft.cli.group import cli as raft
from conveyor_router.main import main as router
from conveyor_sidecar.main import main as sidecar

ROOT = Path(__file__).resolve().parents[2]
PAGES = [
    *ROOT.glob("*.md"),
    *ROOT.glob("docs/**/*.md"),
    *ROOT.glob("packages/*/README.md"),
    *ROOT.glob("examples/*/README.md"),
]
PROGRAMS: dict[str, click.Command] = {
    "conveyor": cli,
    "conveyor-connectors": connector_host,
    "conveyor-kubernetes": kubernetes,
    "conveyor-raft": raft,
    "conveyor-router": router,
    "conveyor-sidecar": sidecar,
}
SHELLS = ("", "sh", "bash", "console")
CALL = re.compile(r"(?:^|[\s;(])(conveyor(?:-\w+)? [^|&#;>)]+)")


def calls(page: Path) -> Iterator[list[str]]:
    """Yield the arguments of each command in code blocks and code spans."""
    text = page.read_text().replace("\\\n", " ")
    blocks = re.findall(r"^```(\w*).*?\n(.*?)^```$", text, re.DOTALL | re.MULTILINE)
    prose = re.sub(r"^```.*?^```$", "", text, flags=re.DOTALL | re.MULTILINE)
    code = [line for kind, block in blocks if kind in SHELLS for line in block.splitlines()]
    for line in (*code, *re.findall(r"`(conveyor[^`\n]+)`", prose)):
        ours = "" if re.search(r"(pip install|kubectl|helm) .*conveyor", line) else line
        for call in CALL.findall(ours):
            if call.count("'") % 2 == call.count('"') % 2 == 0:
                yield shlex.split(call)


def unknown(program: str, words: list[str]) -> list[str]:
    """Return the subcommands and options that the program does not have."""
    command, known = PROGRAMS[program], {"--help", "--version"}
    while True:
        known |= {option for one in command.params for option in one.opts}
        if not isinstance(command, click.Group) or not words or not words[0][0].islower():
            break
        name = words.pop(0)
        found = command.get_command(click.Context(command), name)
        if found is None:
            return [name]
        command = found
    options = {word.partition("=")[0] for word in words if re.match(r"--?[a-z]", word)}
    return sorted(options - known)


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_what_is_shown_exists(page: Path) -> None:
    mistakes = [
        (call, wrong)
        for call in calls(page)
        if call[0] in PROGRAMS
        if (wrong := unknown(call[0], call[1:]))
    ]
    assert mistakes == []
