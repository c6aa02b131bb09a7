"""The positions and journals of the source connectors.

The release reads `READ` rows, of which `COMMITTED` count as committed. The input then grows to
`ROWS` rows, and a later release resumes at the committed position.
"""

from __future__ import annotations

import json
import os
import shlex
import sys
import threading
from collections.abc import Callable, Sequence
from datetime import UTC, datetime, timedelta
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import parse_qsl, urlsplit

from confluent_kafka import TopicCollection

from harness.recorded import databases
from harness.recorded.places import Place, Servers, as_text, recorded
from harness.servers import kafka_clients
from harness.servers.nats import nats_server
from harness.servers.redis import redis_server

COMMITTED, READ, ROWS = 6, 10, 14
START = datetime(2020, 1, 1, tzinfo=UTC)
TAP = """
import json, sys
options = dict(zip(sys.argv[1::2], sys.argv[2::2]))
done = json.load(open(options["--state"]))["done"] if "--state" in options else 0
for n in range(done, int(open("rows").read())):
    print(json.dumps({"type": "RECORD", "stream": "rows", "record": {"id": n}}))
    if n % 2:
        print(json.dumps({"type": "STATE", "value": {"done": n + 1}}))
"""


class Input(NamedTuple):
    """A system that has the rows from 0 up to some number.

    Attributes:
        connector: The source.
        config: Its settings.
        ids: What the server has chosen and a position contains, such as the ID of a topic.
        number: Returns the number of a row.
        first: The position at which the release starts, if the default depends on the clock.
        lag: The number of further rows after which the position covers a row.
    """

    connector: str
    config: dict[str, Any]
    ids: Sequence[str] = ()
    number: Callable[[Any], int] = lambda row: int(row["id"])
    first: dict[str, bytes] | None = None
    lag: int = 0


def _payloads(rows: int) -> list[bytes]:
    return [b'{"id": %d}' % n for n in range(rows)]


def _files(place: Place, rows: int) -> Input:
    """Later rows are appended to a file that was read, and arrive under the first name."""
    inbox = place.directory / "inbox"
    inbox.mkdir(exist_ok=True)
    files = {"b.jsonl": range(4), "c.csv": range(4, 8), "d.jsonl": range(8, READ)}
    if rows > READ:
        files = {"a.csv": range(READ, 12), "b.jsonl": range(12, rows)}
    for name, numbers in files.items():
        lines = ["id", *numbers] if name.endswith(".csv") else (f'{{"id": {n}}}' for n in numbers)
        with (inbox / name).open("a") as file:
            file.writelines(f"{line}\n" for line in lines)
        os.utime(inbox / name, (START.timestamp() + rows,) * 2)
    return Input("files.source", {"path": inbox})


def _files_with_postgresql(place: Place, rows: int) -> Input:
    place.keep_state_in_postgresql()
    return _files(place, rows)


def _singer(place: Place, rows: int) -> Input:
    (place.directory / "rows").write_text(str(rows))
    place.sidecar.commands = {"tap": shlex.join([sys.executable, "-S", "-c", TAP])}
    config = {"tap": "tap", "discovery": "none", "directory": place.directory}
    return Input("singer.source", config, lag=1)


def _http(place: Place, rows: int) -> Input:
    """The committed position is between two pages of a poll."""

    class Api(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            query = dict(parse_qsl(urlsplit(self.path).query))
            first = int(query["since"]) + int(query.get("token", 0))
            data = [{"id": n} for n in range(first, min(rows, first + 3))]
            token = first + 3 - int(query["since"]) if first + 3 < rows else None
            self.send_response(200)
            self.end_headers()
            self.wfile.write(json.dumps({"data": data, "next": token}).encode())

        def log_message(self, *_: object) -> None:
            pass

    server = place.use(ThreadingHTTPServer(("127.0.0.1", 0), Api))
    threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
    place.resources.callback(server.shutdown)
    config = {
        "url": f"http://127.0.0.1:{server.server_port}/rows",
        "records": "data",
        "paging": {"type": "token", "next": "next"},
        "cursor": {"field": "id", "parameter": "since", "start": 0},
    }
    return Input("http.source", config)


def _generate(place: Place, rows: int) -> Input:
    return Input("generate.source", {"count": rows, "seed": 7})


def _schedule(place: Place, rows: int) -> Input:
    def number(row: Any) -> int:
        return (datetime.fromisoformat(row["due"]) - START) // timedelta(days=1)

    first = {"0": (int(START.timestamp()) * 1000).to_bytes(8, "big")}
    return Input("schedule.source", {"cron": "0 0 * * *"}, number=number, first=first)


def _table(kind: str, place: Place, rows: int) -> Input:
    """The committed position is among rows with the same cursor, and has values of four types."""
    database = place.database(kind)
    time = "DATETIME(6)" if kind == "mysql" else "TIMESTAMP"
    values = [
        f"({n}, 'Käse', {n}.50, '2020-01-01 00:00:0{n // 4}.250000')"
        for n in range(READ if rows > READ else 0, rows)
    ]
    database.sql(
        "CREATE TABLE IF NOT EXISTS orders (id INTEGER NOT NULL, product VARCHAR(9) NOT NULL, price"
        f" DECIMAL(9, 2) NOT NULL, updated {time} NOT NULL, PRIMARY KEY (product, price, id))",
        f"INSERT INTO orders VALUES {', '.join(values)}",
    )
    return Input(f"{kind}.source", {**database.config, "table": "orders", "cursor": "updated"})


def _redis(place: Place, rows: int) -> Input:
    server = place.use(redis_server())
    for n, payload in enumerate(_payloads(rows)):
        server.client.xadd("rows", {"value": payload}, id=f"{1000 + n // 4}-{n % 4}")
    config = {**server.login, "stream": "rows", "field": "value", "watch": False}
    return Input("redis.source", config)


def _nats(place: Place, rows: int) -> Input:
    server = place.use(nats_server())
    server.create("rows")
    server.publish("rows.all", _payloads(rows))

    def microseconds(sequence: int) -> str:
        time = server.api("STREAM.MSG.GET.rows", seq=sequence)["message"]["time"]
        since_1970 = datetime.fromisoformat(time) - datetime.fromtimestamp(0, UTC)
        return str(since_1970 // timedelta(microseconds=1))

    times = [microseconds(n + 1) for n in range(READ)]
    return Input("nats.source", {**server.login, "stream": "rows", "watch": False}, times)


def _kafka(place: Place, rows: int) -> Input:
    broker = place.server("kafka").servers
    topic = kafka_clients.make_topic(broker, kafka_clients.unique("rows"))
    kafka_clients.produce(broker, topic, _payloads(rows))
    client = kafka_clients.administrator(broker)
    topic_id = str(client.describe_topics(TopicCollection([topic]))[topic].result().topic_id)
    topic_id = topic_id.replace("+", "-").replace("/", "_")  # As Kafka itself writes it.
    return Input("kafka.source", {"brokers": broker, "topic": topic, "watch": False}, [topic_id])


INPUTS: dict[str, Callable[[Place, int], Input]] = {
    "files": _files,
    "files-postgres": _files_with_postgresql,
    "singer": _singer,
    "http": _http,
    "generate": _generate,
    "schedule": _schedule,
    **{kind: partial(_table, kind) for kind in databases.KINDS},
    "redis": _redis,
    "nats": _nats,
    "kafka": _kafka,
}


def record(recording: Path, server: Servers) -> None:
    """Read each input, and keep the last position after each number of rows."""
    for name, fill in INPUTS.items():
        with recorded(recording, name, server) as place:
            source = fill(place, READ)
            stage = place.start(source.connector, source.config)
            reader = stage.open(source.first)
            rows = reader.read(READ).rows[:READ]
            assert [source.number(row) for row in rows] == list(range(READ)), rows
            positions = {str(step.rows): as_text(step.positions) for step in reader.steps}
            committed = positions[str(COMMITTED + source.lag)]
            assert not source.ids or any(one in committed for one in source.ids), committed
            place.facts.update(rows=rows, positions=positions, ids=source.ids)
            place.facts["origin"] = place.origin(stage, source.config)
