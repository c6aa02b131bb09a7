"""The recipes of docs/nats.md and docs/redis.md survive a kill, a server restart and a seek."""

import os
import re
import signal
import sqlite3
import subprocess
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path

import pytest
from harness import dev_session
from harness.servers.nats import nats_server
from harness.servers.redis import redis_server

from conveyor_cli.processes import program

pytestmark = [pytest.mark.long, pytest.mark.servers, pytest.mark.timeout(600)]
DOCS = Path(__file__).parents[1] / "docs"
COUNT = 2000


@pytest.fixture
def project(tmp_path, tmp_path_factory, monkeypatch):
    monkeypatch.setenv("CONVEYOR_SECRETS_DIR", str(tmp_path_factory.mktemp("secrets")))
    monkeypatch.setattr(dev_session, "WAIT_S", 100)
    return tmp_path


def run_recipes(project, system, server, feed, count_stored):
    """One recipe fills a stream at least once, and the other copies it to a table exactly once."""
    recipes = re.findall(r"```yaml\n(.*?)```", (DOCS / f"{system}.md").read_text(), re.DOTALL)
    manifest = re.sub(rf"{system}://\S+", server.login["url"], "---\n".join(recipes))
    (table,) = re.findall(r"table: (\w+)", manifest)
    (project / "pipeline.yaml").write_text(manifest)
    Path(os.environ["CONVEYOR_SECRETS_DIR"], f"{system}-password").write_text(
        server.login["password"]
    )

    def add(part):
        feed([b'{"n": %d, "region": "eu"}' % (part * COUNT + n) for n in range(COUNT)])

    def counts():
        try:
            with closing(sqlite3.connect(f"file:{project / table}.db?mode=ro", uri=True)) as db:
                return db.execute(f"SELECT count(DISTINCT n), count(*) FROM {table}").fetchone()
        except sqlite3.OperationalError:
            return 0, 0

    add(0)
    with dev_session.running(project, signal.SIGKILL) as wait_for:
        wait_for(lambda: counts()[0] == COUNT)
        server.process.stop(signal.SIGINT)
        server.process.start()
        add(1)
        wait_for(lambda: counts()[0] > COUNT)
    with dev_session.running(project, signal.SIGINT) as wait_for:
        wait_for(lambda: counts() == (2 * COUNT, count_stored()))
        add(2)
        wait_for(lambda: counts() == (3 * COUNT, count_stored()))
        moment = datetime.now(UTC).isoformat()
        add(3)
        wait_for(lambda: counts() == (4 * COUNT, count_stored()))
        address = re.findall(r"started at ([\d.:]+)", (project / "dev.log").read_text())[-1]
        seek = ["seek", f"{system}-to-sqlite", "--to", moment, "-y"]
        subprocess.run([program("conveyor"), "--endpoint", address, *seek], check=True)
        wait_for(lambda: counts()[1] >= count_stored() + COUNT)
    assert counts()[1] < 2 * count_stored()


def test_nats(project):
    with nats_server() as server:
        server.create("INBOX", retention="workqueue")
        server.create("ORDERS", subjects=["orders.eu"])

        def feed(lines):
            server.publish("INBOX.new", lines)

        run_recipes(project, "nats", server, feed, lambda: server.state("ORDERS")["messages"])


def test_redis(project):
    (inbox := project / "inbox").mkdir()

    def feed(lines):
        (project / "next").write_bytes(b"\n".join(lines))
        (project / "next").rename(inbox / f"{len(list(inbox.iterdir()))}.jsonl")

    with redis_server() as server:
        run_recipes(project, "redis", server, feed, lambda: server.client.xlen("clicks"))
