"""Run the manual's shell commands, and compare their output with the page.

In a `console` block, each command follows `$ `, with its output on the lines below. `…` matches any
text.
"""

from __future__ import annotations

import os
import re
import shlex
import signal
import socket
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

ROOT = Path(__file__).parents[2]
MARK = "=====the command has ended====="


def free_base(ports: int) -> int:
    """Return a port number that is followed by `ports` free ports."""
    for base in range(20_000 + os.getpid() % 5_000, 60_000, ports + 1):
        sockets = [socket.socket() for _ in range(ports)]
        try:
            for number, one in enumerate(sockets, 1):
                one.bind(("127.0.0.1", base + number))
        except OSError:
            continue
        finally:
            for one in sockets:
                one.close()
        return base
    raise AssertionError("no free ports")


def section(page: str, heading: str) -> str:
    """Return the part of a page below a heading of the second level."""
    text = (ROOT / page).read_text().partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    assert text, f"{page} has no part {heading!r}"
    return text


def steps(text: str) -> list[tuple[str, list[str]]]:
    """Return each command in a text, with its expected output."""
    found: list[tuple[str, list[str]]] = []
    for block in re.findall(r"```console\n(.*?)```", text, re.DOTALL):
        for line in block.splitlines():
            if line.startswith("$ "):
                found.append((line[2:], []))
            else:
                found[-1][1].append(line)
    return found


def alike(shown: list[str], said: list[str]) -> bool:
    """Return whether output matches the page. `…` matches any text, and spacing may vary."""
    if len(shown) != len(said):
        return False
    for wanted, line in zip(shown, said, strict=True):
        parts = [r"\s+".join(map(re.escape, part.split())) for part in wanted.split("…")]
        if not re.fullmatch(r"\s*" + r".*?".join(f"\\s*{p}\\s*" for p in parts), line):
            return False
    return True


def type_in(text: str, folder: Path, ports: Mapping[str, str], **variables: str) -> None:
    """Run the commands of a text in one shell, and check their output.

    Args:
        text: A section of a page.
        folder: The shell's initial directory.
        ports: Maps each port in the text to a free port.
        variables: The shell's environment variables.
    """
    pattern = re.compile("|".join(ports))
    shell = Shell(folder, variables)
    try:
        for command, shown in steps(text):
            typed = pattern.sub(lambda found: ports[found[0]], command)
            said = shell.run(typed)
            wanted = [pattern.sub(lambda found: ports[found[0]], line) for line in shown]
            logs = "".join(path.read_text() for path in sorted(folder.glob("*.log")))
            assert alike(wanted, said), "\n".join([f"$ {typed}", *said, "", "not", *wanted, logs])
    finally:
        shell.close()


class Shell:
    """A bash in its own process group, so that closing it kills everything it started."""

    def __init__(
        self, folder: Path, variables: Mapping[str, str], command: Sequence[str] = ("bash",)
    ) -> None:
        programs = Path(sys.executable).parent
        path = f"{programs}:{os.environ['PATH']}"
        self._process = subprocess.Popen(
            command,
            cwd=folder,
            env={**os.environ, "PATH": path, "NO_COLOR": "1", **variables},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            bufsize=1,
            start_new_session=True,
        )

    def run(self, command: str) -> list[str]:
        """Run a command, and return its output lines."""
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._process.stdin.write(f"{command}\necho {shlex.quote(MARK)}\n")
        lines: list[str] = []
        while (line := self._process.stdout.readline()) != f"{MARK}\n":
            assert line, f"the shell has ended: {lines}"
            lines.append(line.rstrip("\n"))
        return lines

    def close(self) -> None:
        os.killpg(self._process.pid, signal.SIGKILL)
        self._process.wait()
        for stream in (self._process.stdin, self._process.stdout):
            assert stream is not None
            stream.close()
