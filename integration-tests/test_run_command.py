"""`conveyor run` with real processes, as cron or systemd calls it."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import signal
import sqlite3
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from harness.dev_session import left_behind

from conveyor_cli.processes import LocalProcess, children_of, program, wait_until

pytestmark = pytest.mark.timeout(280)

READ = """
import os
from pathlib import Path
from conveyor_sdk import source

def files():
    return sorted(os.listdir("inbox"))

@source(partitions=files, bounded="STREAM" not in os.environ, stable_offsets=True)
async def inbox(partition, resume):
    for number, line in enumerate(Path("inbox", partition).read_text().split()):
        if number >= (resume or 0):
            yield line, number
"""
STEPS = """
from conveyor_sdk import Reject, sink, transform
from conveyor_sdk.destinations import SqliteDatabase
from conveyor_sdk.state import State
from . import read

@transform
def numbered(word: str, state: State, ctx):
    if word == "bad":
        raise Reject("a bad word")
    seen = state.maps("seen")["all"]
    seen["count"] = seen.get("count", 0) + 1
    return {"word": word + ctx.config["suffix"], "number": seen["count"]}

@sink(destination=SqliteDatabase("out.sqlite"))
def out(row: dict, db):
    db.execute("CREATE TABLE IF NOT EXISTS words (word, number)")
    db.execute("INSERT INTO words VALUES (:word, :number)", row)
"""
HEAD = "apiVersion: conveyor/v1\nkind: Pipeline\nmetadata: {name: words}\n"
SPEC = """
spec:
  delivery: exactly-once
  stages:
    - {id: inbox, source: inbox}
    - {id: numbered, transform: numbered, config: {suffix: "${SUFFIX:-}"}}
    - {id: out, sink: out}
"""


def append(file: Path, text: str) -> None:
    """Add text to a file, which is created if necessary."""
    file.parent.mkdir(parents=True, exist_ok=True)
    with file.open("a") as opened:
        opened.write(text)


@pytest.fixture
def project(tmp_path: Path) -> Path:
    """A stateful pipeline in a src layout, with one file to read."""
    root = tmp_path / "project"
    append(root / "src/words/read.py", READ)
    append(root / "src/words/steps.py", STEPS)
    append(root / "pipelines/words.yaml", HEAD + SPEC)
    append(root / "inbox/monday", "a b ")
    return root


def words(project: Path) -> str:
    """Return the words that were written, and check that the state has numbered each once."""
    with contextlib.closing(sqlite3.connect(project / "out.sqlite")) as database:
        try:
            rows = database.execute("SELECT word, number FROM words ORDER BY word").fetchall()
        except sqlite3.OperationalError:
            return ""
    assert len({number for _, number in rows}) == len(rows), rows
    return " ".join(word for word, _ in rows)


def run(project: Path, code: int, *flags: str) -> tuple[str, list[Any]]:
    """Run to the expected exit code, and return the log's messages and the printed records."""
    command = [program("conveyor"), "run", str(project), "--timeout=100s", *flags]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == code, done.stderr
    events = [json.loads(line) for line in done.stderr.splitlines()]
    assert all(one.keys() >= {"timestamp", "level", "component", "event"} for one in events)
    assert events[-1]["exit_code"] == code
    assert code == 75 or not left_behind(project)
    return "\n".join(one["event"] for one in events), [*map(json.loads, done.stdout.splitlines())]


@contextlib.contextmanager
def started(project: Path) -> Iterator[LocalProcess]:
    """Run the project in the background."""
    process = LocalProcess("run", [program("conveyor"), "run", str(project)], project / "run.log")
    process.start()
    try:
        yield process
    finally:
        process.stop(90)


@pytest.mark.long
def test_the_second_run_reads_only_what_is_new(project: Path) -> None:
    """One file grows, one arrives and one is archived. A dead letter changes the exit code."""
    append(project / "inbox/sunday", "c ")
    run(project, 0)
    assert words(project) == "a b c"
    (project / "inbox/sunday").unlink()
    append(project / "inbox/monday", "d ")
    append(project / "inbox/tuesday", "e bad ")
    assert "1 in default/words, such as 'a bad word'" in run(project, 7)[0]
    assert words(project) == "a b c d e"


@pytest.mark.long
def test_projects_that_start_together_keep_their_own_routers(project: Path) -> None:
    copies = [shutil.copytree(project, project.with_name(name)) for name in "xyz"]
    for copy in copies:
        append(copy / "inbox/monday", copy.name)
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda copy: run(copy, 0), copies))
    assert [words(copy) for copy in copies] == ["a b x", "a b y", "a b z"]


@pytest.mark.long
def test_an_inbox_may_be_empty_or_have_only_new_files(project: Path) -> None:
    """Neither leaves a partition to reopen."""
    (project / "inbox/monday").unlink()
    run(project, 0)
    for word in ("a", "b"):
        append(project / "inbox" / word, f"{word} bad")
        run(project, 0, "--allow-dead-letters")
        (project / "inbox" / word).unlink()
    run(project, 7)  # A scheduler's retry must not hide the dead letters.
    assert words(project) == "a b"


@pytest.mark.long
@pytest.mark.parametrize("change", ["input", "manifest"])
def test_a_replay_writes_each_record_once_from_empty_state(project: Path, change: str) -> None:
    """Replaced input leaves no partition to rewind, and a new manifest restarts the pipeline."""
    if change == "input":  # The status of such a pipeline names no databases.
        (project / "pipelines/words.yaml").write_text(HEAD + SPEC.replace("exactly", "at-least"))
    run(project, 0)
    append(project / "inbox/tuesday", "c ")
    if change == "input":
        (project / "inbox/monday").unlink()
    else:
        append(project / ".env", "SUFFIX=!\n")
    with contextlib.closing(sqlite3.connect(project / "out.sqlite")) as database:
        with database:
            database.execute("DELETE FROM words")
        run(project, 0, "--replay")
        numbers = sorted(number for (number,) in database.execute("SELECT number FROM words"))
    assert numbers == ([1] if change == "input" else [1, 2, 3])
    assert words(project) == ("c" if change == "input" else "a! b! c!")


@pytest.mark.long
def test_state_is_moved_or_missed_but_never_silently_empty(project: Path) -> None:
    """The project and its state directory both move."""
    run(project, 0)
    state, project = project.with_name("state"), project.rename(project.with_name("moved"))
    flag = f"--state-dir={state}"
    assert "every record again" in run(project, 4, flag)[0]
    (project / ".conveyor").rename(state)
    append(project / "inbox/monday", "c ")
    files = [one.rename(state.parent / one.name) for one in project.glob("*.state.sqlite*")]
    assert "cannot find the database" in run(project, 8, flag, "--stall-timeout=1s")[0]
    for empty in state.glob("*.state.sqlite*"):
        empty.unlink()
    for file in files:
        file.rename(state / file.name)
    run(project, 0, flag)
    assert words(project) == "a b c"
    assert f"--state-dir {state}" in run(project, 4)[0]


@pytest.mark.long
@pytest.mark.asyncio
async def test_every_process_is_restarted(project: Path) -> None:
    """A stream survives the kills, stops with 0, and reads its backlog with the next config."""
    append(project / ".env", "STREAM=1\nWORKERS=many\n")
    expected = "a b"

    async def written() -> None:
        await wait_until(
            lambda: words(project) == expected, expected, timeout_seconds=90, needs=[process]
        )

    with started(project) as process:
        await written()
        run(project, 75)
        victims = {"c": "service_program", "d": "conveyor-sidecar", "e": "conveyor-router"}
        for word, victim in victims.items():
            kill_child(process, victim)
            append(project / "inbox/monday", f"{word} ")
            expected += f" {word}"
            await written()
        await wait_until(lambda: process.tail(999).count("SIGKILL; restarting") == 3, "restarts")
    assert process.exit_code == 0
    assert "Traceback" not in process.tail(999)
    append(project / ".env", "SUFFIX=!\n")
    append(project / "inbox/monday", "f ")
    expected += " f!"
    with started(project) as process:
        await written()


def kill_child(process: LocalProcess, word: str) -> None:
    """Kill the child whose command line contains the word."""
    (pid,) = (n for n in children_of(process.pid) if word in Path(f"/proc/{n}/cmdline").read_text())
    os.kill(pid, signal.SIGKILL)


@pytest.mark.long
@pytest.mark.asyncio
async def test_a_job_that_does_not_complete_never_exits_with_0(project: Path) -> None:
    """It stalls, times out, is interrupted, or cannot be loaded."""
    (project / "pipelines/words.yaml").write_text(HEAD + "spec: {source: inbox, sink: typo}")
    assert "typo" in run(project, 8, "--stall-timeout=1s")[0].splitlines()[-1]
    run(project, 124, "--timeout=1s")
    with started(project) as process:
        await wait_until(lambda: "started" in process.tail(), "the start", needs=[process])
    assert process.exit_code == 143
    append(project / "src/words/steps.py", "import absent_package\n")
    log, _ = run(project, 1)
    assert log.count("pip install absent_package") == 1
    assert "Traceback" not in log


@pytest.mark.long
def test_connectors_read_new_files_and_rows(tmp_path: Path) -> None:
    """Records go to standard output, apart from the log."""
    stages = """
spec:
  stages:
    - {id: files, source: connector/files, config: {path: "inbox/*.jsonl"}}
    - {id: rows, source: connector/sqlite, config: {path: in.sqlite, table: t, cursor: n}}
    - {id: out, sink: connector/stdout}
  edges: [{from: files, to: out}, {from: rows, to: out}]
"""
    append(tmp_path / "pipeline.yaml", HEAD + stages)
    for number in (1, 3):
        append(tmp_path / f"inbox/{number}.jsonl", f'{{"n": {number}}}\n')
        with contextlib.closing(sqlite3.connect(tmp_path / "in.sqlite")) as database, database:
            database.execute("CREATE TABLE IF NOT EXISTS t (n INTEGER PRIMARY KEY)")
            database.execute("INSERT INTO t VALUES (?)", [number + 1])
        assert sorted(one["n"] for one in run(tmp_path, 0)[1]) == [number, number + 1]
    assert run(tmp_path, 0)[1] == []
    assert sorted(one["n"] for one in run(tmp_path, 0, "--replay")[1]) == [1, 2, 3, 4]
    append(tmp_path / "inbox/5.jsonl", '{"n": 5}\n')
    append(tmp_path / "pipeline.yaml", "  deadLetters: {keep: 1d}\n")
    assert sorted(one["n"] for one in run(tmp_path, 0, "--replay")[1]) == [1, 2, 3, 4, 5]
