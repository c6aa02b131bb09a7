"""The benchmark commands in the documentation are valid."""

from __future__ import annotations

import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest
import run

ROOT = Path(__file__).parents[2]
PAGES = [ROOT / "CONTRIBUTING.md", *ROOT.glob("docs/**/*.md"), *ROOT.glob("packages/*/README.md")]
SHOWN = sorted(
    {
        words.strip()
        for page in PAGES
        for words in re.findall(r"nox -s bench -- ([^`#\n]+)", page.read_text())
    }
)


def started(monkeypatch: pytest.MonkeyPatch, words: str) -> list[list[str]]:
    """Return the commands that would run, without their output file arguments."""
    commands: list[list[str]] = []

    def note(command: list[str], check: bool) -> subprocess.CompletedProcess[bytes]:
        _, script, _, _, *further = command
        commands.append([Path(script).stem, *further])
        return subprocess.CompletedProcess(command, 0)

    monkeypatch.setattr(subprocess, "run", note)
    monkeypatch.setattr(sys, "argv", ["run.py", *shlex.split(words)])
    assert run.main() == 0
    return commands


@pytest.mark.parametrize("words", SHOWN)
def test_every_command_that_is_shown_runs_something(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, words: str
) -> None:
    monkeypatch.chdir(tmp_path)
    assert started(monkeypatch, words)


def test_what_follows_the_name_of_one_benchmark_is_for_it(monkeypatch: pytest.MonkeyPatch) -> None:
    """Arguments after a single benchmark's name, including `--help`, are passed to it."""
    assert started(monkeypatch, "routers sidecars --size 1000") == [
        ["routers", "sidecars", "--size", "1000"]
    ]
    assert started(monkeypatch, "raft --help") == [["raft", "--help"]]
    assert started(monkeypatch, "raft routers") == [["raft"], ["routers"]]


def test_a_name_that_nothing_has_is_refused(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """An unknown benchmark is rejected, as are options given for several benchmarks."""
    for words, said in (("rafts", "no benchmark rafts"), ("raft routers --runs 3", "name the one")):
        with pytest.raises(SystemExit):
            started(monkeypatch, words)
        assert said in capsys.readouterr().err
