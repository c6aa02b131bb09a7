"""The recipes of docs/rabbitmq.md and docs/mqtt.md lose nothing in a kill or a broker's restart."""

import re
import signal
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from harness import dev_session
from harness.servers.mosquitto import mosquitto
from harness.servers.rabbitmq import rabbitmq

pytestmark = [pytest.mark.long, pytest.mark.servers, pytest.mark.timeout(600)]
DOCS = Path(__file__).parents[1] / "docs"
COUNT = 3000
MESSAGE = b'{"id": %d, "region": "eu", "device": "oven", "celsius": 90.5}'


@pytest.fixture
def run_recipes(tmp_path, monkeypatch):
    """A page's second recipe feeds its first, which fills a table."""
    monkeypatch.setattr(dev_session, "WAIT_S", 100)

    def run(page, server, inbox, **first_options):
        recipes = re.findall(r"```yaml\n(.*?)```", (DOCS / page).read_text(), re.DOTALL)
        manifest = re.sub(r"\w+://\S+", server.login("reader")["url"], "---\n".join(recipes))
        (table,) = re.findall(r"table: (\w+)", manifest)
        (tmp_path / "pipeline.yaml").write_text(manifest)
        for user in ("reader", "writer"):
            monkeypatch.setenv(f"{user.upper()}_PASSWORD", server.login(user)["password"])

        def add(part):
            server.publish(inbox, [MESSAGE % (1 + part * COUNT + n) for n in range(COUNT)])

        def rows():
            uri = f"file:{tmp_path / table}.db?mode=ro"
            try:
                with closing(sqlite3.connect(uri, uri=True)) as db:
                    return db.execute(f"SELECT * FROM {table}").fetchall()
            except sqlite3.OperationalError:
                return []

        server.publish(inbox, [MESSAGE % 0], **first_options)
        with dev_session.running(tmp_path, signal.SIGKILL) as wait_for:
            wait_for(rows)
            add(0)
            server.process.stop()
            server.process.start()
            add(1)
            wait_for(lambda: len(rows()) > COUNT + 1)
        server.publish(inbox, [b"{"])
        add(2)
        with dev_session.running(tmp_path, signal.SIGINT) as wait_for:
            wait_for(lambda: len(rows()) == 3 * COUNT + 1)
        return rows()

    return run


def test_mqtt(run_recipes):
    with mosquitto() as server:
        rows = run_recipes("mqtt.md", server, "sensors/oven", retain=True)
    assert all("alerts/oven" in row for row in rows)


def test_rabbitmq(run_recipes):
    with rabbitmq() as server:
        for queue in ("inbox", "orders"):
            server.declare(queue, {"x-queue-type": "quorum"})
        with server.channel() as channel:
            channel.queue_bind("orders", "amq.topic", "orders.eu")
        run_recipes("rabbitmq.md", server, "inbox")
        assert not server.take("inbox")
