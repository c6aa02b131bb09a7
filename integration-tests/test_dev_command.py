"""`conveyor new` and `conveyor dev` with real processes, as a new user runs them."""

from __future__ import annotations

import contextlib
import signal
import sqlite3
import subprocess
from pathlib import Path

import pytest
from harness.dev_session import running

from conveyor_cli.processes import program


def rows(project: Path) -> list[tuple[str, float]]:
    """Return the sink's rows, sorted because the pipeline is unordered."""
    with contextlib.closing(sqlite3.connect(project / "sales.sqlite")) as database:
        try:
            return sorted(database.execute("SELECT product, total FROM sales"))
        except sqlite3.OperationalError:  # there is no table yet
            return []


def service_sockets(project: Path) -> list[str]:
    """Return the sockets on which the project's services listen."""
    for place in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            words = (place / "cmdline").read_text().split("\0")[:-1]
            if str(project / "services.py") in words:
                return [str(one) for one in Path(words[-1]).parent.iterdir()]
    return []


@pytest.mark.long
@pytest.mark.timeout(180)
@pytest.mark.parametrize(
    "flags", [(), pytest.param(("--processes",), marks=pytest.mark.long)], ids=["one", "several"]
)
def test_a_new_project_runs_changes_and_goes_on(tmp_path: Path, flags: tuple[str, ...]) -> None:
    """Each row arrives once across two runs, and a code change applies to later rows.

    Neither Ctrl-C nor SIGKILL leaves a process running.
    """
    subprocess.run([program("conveyor"), "new", "shop"], cwd=tmp_path, check=True)
    project = tmp_path / "shop"
    orders, services = project / "orders.csv", project / "services.py"
    expected = [("tea", 9.0), ("bread", 3.2), ("apples", 2.4), ("coffee", 8.1)]
    with running(project, signal.SIGINT, *flags) as wait_for:
        wait_for(lambda: rows(project) == sorted(expected))
        sockets = {one.split("/")[-1] for one in service_sockets(project)}
        assert sockets == ({"1", "1-2", "1-3"} if flags else {"1"})
        text = services.read_text()
        services.write_text(text.replace("return {**order", "return {**order oops"))
        wait_for(lambda: 'services.py", line' in (project / "dev.log").read_text())
        saved = project / ".services.py.tmp"  # as many editors do
        saved.write_text(text.replace('"total": round(total, 2)', '"total": round(total) * 100'))
        saved.replace(services)
        wait_for(lambda: "restarted" in (project / "dev.log").read_text())
        orders.write_text(orders.read_text() + "6,milk,2,1.00\n")
        expected.append(("milk", 200))
        wait_for(lambda: rows(project) == sorted(expected))
    orders.write_text(orders.read_text() + "7,honey,1,5.00\n")
    expected.append(("honey", 500))
    with running(project, signal.SIGKILL, *flags) as wait_for:
        wait_for(lambda: expected[-1] in rows(project))
        orders.write_text("order,product,quantity,price\n8,eggs,6,0.30\n")
        wait_for(lambda: "was replaced, or changed" in (project / "dev.log").read_text())
    assert rows(project) == sorted(expected)


INBOX = """
from pathlib import Path
from conveyor_sdk import run, sink, source
from conveyor_sdk.databases import SqliteDatabase

HERE = Path(__file__).parent

def files():
    return sorted(file.name for file in (HERE / "inbox").iterdir())

@source(partitions=files, bounded=True, stable_offsets=True)
async def inbox(partition, resume):
    for number, line in enumerate((HERE / "inbox" / partition).read_text().split()):
        if number >= (resume or 0):
            yield line, number

@sink(database=SqliteDatabase(HERE / "sales.sqlite"))
def sales(product: str, db):
    db.execute("CREATE TABLE IF NOT EXISTS sales (product, total)")
    db.execute("INSERT INTO sales VALUES (?, 1.0)", (product,))

run()
"""


@pytest.mark.long
@pytest.mark.timeout(120)
def test_an_exactly_once_pipeline_waits_for_the_first_file(tmp_path: Path) -> None:
    """An empty inbox is valid: the pipeline is neither rejected nor completed."""
    (tmp_path / "inbox").mkdir()
    (tmp_path / "services.py").write_text(INBOX)
    (tmp_path / "pipeline.yaml").write_text(
        "apiVersion: conveyor/v1\nkind: Pipeline\nmetadata: {name: shop}\n"
        "spec: {delivery: exactly-once, source: inbox, sink: sales}\n"
    )
    log = tmp_path / "dev.log"
    with running(tmp_path, signal.SIGINT) as wait_for:
        wait_for(lambda: "running" in log.read_text().lower())
        (tmp_path / "arriving").write_text("tea\nbread\n")
        (tmp_path / "arriving").rename(tmp_path / "inbox" / "monday")
        wait_for(lambda: "completed" in log.read_text().lower())
    assert rows(tmp_path) == [("bread", 1.0), ("tea", 1.0)]
    assert "error" not in log.read_text()
