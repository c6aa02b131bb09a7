"""Shells on separate network namespaces, for running a page's commands.

In a `console` block, the prompt `one$ ` marks a command on the first machine, which the page calls
`10.0.0.1`.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from harness.namespaces import Host, network
from harness.typed_pages import Shell, alike

PLACES = ("one", "two", "three", "four", "five", "six", "seven", "eight")
TOKEN = "conveyor-join-1."


class Machines:
    """One shell on each machine of the page."""

    def __init__(self, hosts: dict[str, Host], shells: dict[str, Shell]) -> None:
        self.hosts = hosts
        self.shells = shells
        self.token = ""

    def type(self, place: str, command: str) -> list[str]:
        """Run a command on a machine, with the latest join token; return its output."""
        typed = command.replace("10.0.0.", "10.77.0.").replace(f"{TOKEN}…", self.token)
        said = self.shells[place].run(typed)
        self.token = next((line for line in said if line.startswith(TOKEN)), self.token)
        return said

    def type_page(self, page: str) -> None:
        """Run all commands of a page, and compare their output with the page."""
        for block in re.findall(r"```console\n(.*?)```", page, re.DOTALL):
            for place, command, shown in re.findall(
                r"^(\w+)\$ (.*)\n((?:(?!\w+\$ ).*\n)*)", block, re.MULTILINE
            ):
                said = self.type(place, command)
                wanted = shown.replace("10.0.0.", "10.77.0.").splitlines()
                assert alike(wanted, said), "\n".join([command, *said, "", "not", *wanted])


@contextmanager
def typed_machines(directory: Path) -> Iterator[Machines]:
    """Yield a machine for each of `PLACES`, each with its own home directory."""
    with network(len(PLACES)) as hosts, ExitStack() as stack:
        shells = {}
        for place, host in zip(PLACES, hosts, strict=True):
            folder = directory / place
            folder.mkdir()
            shell = shells[place] = Shell(folder, {"HOME": str(folder)}, host.command("bash"))
            stack.callback(shell.close)
        yield Machines(dict(zip(PLACES, hosts, strict=True)), shells)
