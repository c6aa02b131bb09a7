"""Follow docs/tutorial.md block by block, with real processes.

A `console` block is typed into a shell. A block with a title creates that file, or edits it if it
is a diff. Any other block must be an excerpt of the generated project.
"""

from __future__ import annotations

import re
import shutil
import signal
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

import pytest
from harness.typed_pages import ROOT, Shell, alike, steps

from conveyor_cli.processes import program

BLOCK = re.compile(r'^```(\w+)(?: title="(\S+)")?\n(.*?)^```$', re.DOTALL | re.MULTILINE)
WAIT_S = 60.0
POLL_S = 0.1
SHORTER_DELAY = 'sleep(0 if Path("hurry").exists() else 0.03)'


class Reader:
    """A reader with two terminals: one runs `conveyor dev`, and the other takes commands."""

    def __init__(self, directory: Path) -> None:
        self.project = directory / "shop"
        self.log = directory / "dev.log"
        self.log.touch()
        self.shell = Shell(directory, {})
        self.dev: subprocess.Popen[bytes] | None = None

    def wait_for(self, condition: Callable[[], object], output: list[str] | None = None) -> None:
        """Poll until the condition holds, and show both terminals if it never does."""
        deadline = time.monotonic() + WAIT_S
        while not condition():
            assert time.monotonic() < deadline, f"{output}\n{self.log.read_text()}"
            time.sleep(POLL_S)

    def start(self, shown: list[str]) -> None:
        """Start `conveyor dev`, and point the other terminal at its router."""
        with self.log.open("ab") as log:
            command = [program("conveyor"), "dev"]
            self.dev = subprocess.Popen(command, cwd=self.project, stdout=log, stderr=log)
        self.wait_for(lambda: any(alike(shown, [one]) for one in self.log.read_text().splitlines()))
        address = re.findall(r"^router\b.*?(127\.0\.0\.1:\d+)", self.log.read_text(), re.MULTILINE)
        self.shell.run(f"export CONVEYOR_ENDPOINT={address[-1]}")

    def type(self, command: str, shown: list[str]) -> None:
        """Repeat a query until it prints what the page shows; run any other command once."""
        if command == "conveyor dev":
            self.start(shown)
        elif shown:
            output: list[str] = []

            def matches() -> bool:
                output[:] = self.shell.run(command)
                return alike(shown, output)

            self.wait_for(matches, output)
        else:
            *output, status = self.shell.run(f"{command}; echo $?")
            assert status == "0", output
        if command.startswith("kill "):
            self.after_the_kill()

    def after_the_kill(self) -> None:
        """Check that the kill interrupted the flow, and remove the source's delay for the rest."""
        (count,) = self.shell.run("sqlite3 counts.sqlite 'SELECT count(*) FROM counts'")
        assert 0 < int(count) < 10
        (self.project / "hurry").touch()

    def save(self, name: str, text: str) -> None:
        """Save a file atomically, and wait until its services have started."""
        started = re.compile(rf"^{re.escape(name)}\b.*: source ", re.MULTILINE)
        before = len(started.findall(self.log.read_text()))
        draft = self.project / ".draft"
        draft.write_text(text)
        draft.replace(self.project / name)
        if name.endswith(".py"):
            self.wait_for(lambda: len(started.findall(self.log.read_text())) > before)

    def patch(self, name: str, diff: str) -> None:
        """Apply a diff to a file."""
        lines = diff.splitlines(keepends=True)
        old, new = ("".join(one[1:] for one in lines if one[0] != sign) for sign in "+-")
        text = (self.project / name).read_text()
        assert text.count(old) == 1
        self.save(name, text.replace(old, new))

    def close(self) -> None:
        """Press Ctrl-C and close both terminals."""
        self.shell.close()
        if self.dev is not None:
            self.dev.send_signal(signal.SIGINT)
            try:
                assert self.dev.wait(WAIT_S) == 0, self.log.read_text()
            finally:
                self.dev.kill()


@pytest.mark.long
@pytest.mark.skipif(not shutil.which("sqlite3"), reason="sqlite3 is not installed")
@pytest.mark.timeout(240)
def test_the_tutorial_can_be_followed(tmp_path: Path) -> None:
    """The source of clicks runs faster than on the page; everything else is as printed."""
    reader = Reader(tmp_path)
    try:
        for language, name, text in BLOCK.findall((ROOT / "docs" / "tutorial.md").read_text()):
            if language == "console":
                for command, shown in steps(f"```console\n{text}```"):
                    reader.type(command, shown)
            elif language == "diff":
                reader.patch(name, text)
            elif name:
                reader.save(name, text.replace("sleep(0.2)", SHORTER_DELAY))
            else:
                files = (reader.project / one for one in ("services.py", "pipeline.yaml"))
                assert any(text in file.read_text() for file in files), text
    finally:
        reader.close()
