"""The Node.js, Go and Java examples, under `conveyor check-service` and in a real cluster."""

from __future__ import annotations

import asyncio
import json
import os
import re
import shutil
import sqlite3
import subprocess
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from functools import partial
from operator import itemgetter
from pathlib import Path

import grpc
import pytest
from harness.apps import app
from harness.deployment import deployed
from harness.servers import programs

from conveyor_cli.processes import LocalProcess, free_ports, program, wait_until
from conveyor_grpc.errors import ControlError
from conveyor_sdk import PushClient
from conveyor_sdk.carrier import Origin, lineage
from conveyor_sdk.wire import record_pb2, sink_pb2, state_pb2, transform_pb2
from conveyor_sdk.wire.info_pb2 import DescribeRequest
from conveyor_sdk.wire.info_pb2_grpc import ServiceInfoStub
from conveyor_sdk.wire.sink_pb2_grpc import SinkStub
from conveyor_sdk.wire.state_pb2_grpc import StageStateStub
from conveyor_sdk.wire.transform_pb2_grpc import TransformStub

ROOT = Path(__file__).parent.parent
COUNT = 400
PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: shop}
spec: {source: orders, steps: [priced, label], sink: journal}
"""
FOUR_LANGUAGES = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: shop}
spec:
  delivery: effectively-once
  stages:
    - {id: go, source: go-orders, config: {count: "1000000"}}
    - {id: java, source: java-orders, config: {count: "1000000"}}
    - {id: priced, transform: priced}
    - {id: tax, transform: go-tax}
    - {id: shipping, transform: java-shipping}
    - {id: due, transform: due}
    - {id: go-archive, sink: go-archive}
    - {id: java-archive, sink: java-archive}
  edges:
    - {from: go, to: priced}
    - {from: java, to: priced}
    - {from: priced, to: tax}
    - {from: tax, to: shipping}
    - {from: shipping, to: due}
    - {from: due, to: go-archive}
    - {from: due, to: java-archive}
"""
SAMPLE = dict.fromkeys(("product", "quantity", "price", "total", "number", "tax", "shipping"), 2)
"""A record that every service of the examples accepts."""
UNREACHABLE = ("ENOTFOUND", "EAI_AGAIN", "ECONNREFUSED", "ETIMEDOUT", "ENETUNREACH")
VICTIMS = (
    ("totals",),
    ("sales-sidecar", "priced"),
    ("counted", "counted-sidecar", "totals", "totals-sidecar"),
    ("router-1", "sales-sidecar", "counted"),
)
"""Groups of processes. Each group is killed at once, in this order."""


@pytest.fixture(scope="module")
def node_example(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A clean copy of the example, with its packages installed from the registry."""
    for tool in ("node", "npm"):
        if shutil.which(tool) is None:
            pytest.skip(f"{tool} is not installed")
    directory = tmp_path_factory.mktemp("node") / "example"
    shutil.copytree(
        ROOT / "examples" / "node", directory, ignore=shutil.ignore_patterns("node_modules")
    )
    command = ["npm", "ci", "--no-audit", "--no-fund", "--ignore-scripts", "--prefer-offline"]
    done = subprocess.run(
        command, cwd=directory, capture_output=True, text=True, timeout=120, check=False
    )
    if done.returncode and any(word in done.stderr for word in UNREACHABLE):
        pytest.skip("the npm registry cannot be reached")
    assert done.returncode == 0, done.stderr
    return directory


@pytest.fixture(scope="module")
def with_sqlite(node_example: Path) -> Path:
    """The example with SQLite compiled locally, because its binary is not in the registry."""
    prefix = Path(shutil.which("node") or "").resolve().parent.parent
    if not (prefix / "include" / "node").is_dir() or not shutil.which("g++"):
        pytest.skip("the headers of Node.js, or g++, are not installed")
    done = subprocess.run(
        ["npm", "run", "build-release"],
        cwd=node_example / "node_modules" / "better-sqlite3",
        env={**os.environ, "npm_config_nodedir": str(prefix), "CFLAGS": "-O0", "CXXFLAGS": "-O0"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return node_example


def built(language: str, tool: str, root: Path) -> Path:
    """Build a clean copy of an example with the first commands in its README."""
    programs.program(tool)
    directory = root / "examples" / language
    outputs = shutil.ignore_patterns("wire", "target", "archive")
    shutil.copytree(ROOT / "examples" / language, directory, ignore=outputs)
    shutil.copytree(ROOT / "proto", root / "proto")
    path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
    commands = re.findall(r"```sh\n(.*?)```", (directory / "README.md").read_text(), re.DOTALL)[0]
    environment = {**os.environ, "PATH": path}
    subprocess.run(["nice", "sh", "-ec", commands], cwd=directory, env=environment, check=True)
    return directory


@pytest.fixture(scope="module")
def go(tmp_path_factory: pytest.TempPathFactory) -> list[str]:
    """The command of the Go example."""
    return [str(built("go", "go", tmp_path_factory.mktemp("go")) / "shop")]


@pytest.fixture(scope="module")
def java(tmp_path_factory: pytest.TempPathFactory) -> list[str]:
    """The command of the Java example."""
    directory = built("java", "mvn", tmp_path_factory.mktemp("java"))
    return ["java", "-jar", str(directory / "target" / "shop.jar")]


@pytest.mark.long
@pytest.mark.asyncio
async def test_orders_go_through_node_and_python(tmp_path: Path, node_example: Path) -> None:
    """A pushed record is in the journal when `push` returns, even if a sidecar is killed."""
    journal = tmp_path / "journal.jsonl"
    environment = {"CONVEYOR_PROTOS": str(ROOT / "proto"), "HEARTBEAT_INTERVAL_SECS": "1"}
    async with deployed(tmp_path, routers=1, environment=environment) as running:
        cluster = running.cluster
        priced, sidecar = cluster.add_service("priced", ["node", str(node_example / "priced.js")])
        cluster.add_service("label", app("label_transform"))
        cluster.add_service(
            "journal", ["node", str(node_example / "journal.js")], {"JOURNAL": str(journal)}
        )
        cluster.start()
        await running.wait_for_services(3)
        await running.apply(PIPELINE)
        address = priced.environment["SIDECAR_ENDPOINT"]
        first = json.dumps({"offset": 0, "quantity": 2, "price": 3})
        assert first in await pushed_by_the_example(address, first)
        assert [order["total"] for order in written(journal)] == [6]
        async with PushClient("orders", sidecar=address) as orders:
            pushes = [
                asyncio.create_task(orders.push({"offset": n, "quantity": n % 3, "price": n}))
                for n in range(1, COUNT)
            ]
            await asyncio.wait(pushes, return_when=asyncio.FIRST_COMPLETED)
            sidecar.kill()
            sidecar.start()
            await asyncio.gather(*pushes)
    wanted = {n: n % 3 * n for n in range(1, COUNT) if n % 3 and n % 10 != 9}
    assert {order["offset"]: order["total"] for order in written(journal)} == {0: 6, **wanted}


async def pushed_by_the_example(sidecar: str, order: str) -> str:
    """Let the example's application push an order; returns what it printed."""
    application = await asyncio.create_subprocess_exec(
        sys.executable,
        str(ROOT / "examples" / "node" / "orders.py"),
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        env={**os.environ, "SIDECAR_ENDPOINT": sidecar},
    )
    async with asyncio.timeout(60):
        output, _ = await application.communicate(order.encode())
    return output.decode()


def written(journal: Path) -> list[dict[str, int]]:
    """Return the orders in the journal, deduplicated by record ID."""
    lines = dict(line.split(" ", 1) for line in journal.read_text().splitlines())
    return [json.loads(order) for order in lines.values()]


def totals_of(first: int, end: int) -> dict[str, list[int]]:
    """Return the expected totals of the sales at these offsets, numbered from offset 0."""
    totals = {}
    for place, product in enumerate(("tea", "cup", "pot")):
        every = [offset for offset in range(place, end, 3) if offset % 4]
        sums = [offset % 4 * offset for offset in every if offset >= first]
        totals[product] = [len(sums), sum(sums), len(every)]
    return totals


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.asyncio
async def test_node_counts_exactly_once_whoever_is_killed(
    tmp_path: Path, with_sqlite: Path
) -> None:
    """Node.js totals survive kills and a restore, and deduplication records are pruned."""
    environment = {
        "CONVEYOR_PROTOS": str(ROOT / "proto"),
        "HEARTBEAT_INTERVAL_SECS": "1",
        "COUNTS": str(tmp_path / "counts.sqlite"),
        "TOTALS": str(tmp_path / "totals.sqlite"),
    }

    def rows(statement: str, file: str = "TOTALS") -> list[tuple]:
        with closing(sqlite3.connect(environment[file], timeout=30)) as database, database:
            return database.execute(statement).fetchall()

    def sold() -> int:
        return rows("SELECT coalesce(sum(sales), 0) FROM totals")[0][0]

    async def goes_on() -> None:
        due = sold() + 300
        await wait_until(lambda: sold() >= due, f"{due} sales", timeout_seconds=90)

    async def is_right_since(first: int) -> None:
        await running.conveyor("pause", "totals")
        await running.wait_for_phase("totals", "Stopped", timeout_seconds=60)
        (position,) = await running.checkpoints.get_positions("default/totals")
        found = {product: row for product, *row in rows("SELECT * FROM totals")}
        assert found == totals_of(first, position.ordinal)

    async with deployed(tmp_path, routers=1, environment=environment) as running:
        cluster = running.cluster
        cluster.add_service("sales", [sys.executable, str(with_sqlite / "sales.py")])
        for name in ("priced", "counted", "totals"):
            cluster.add_service(name, ["node", str(with_sqlite / f"{name}.js")])
        cluster.start()
        await running.wait_for_services(4)
        await running.apply((with_sqlite / "totals.yaml").read_text())
        await goes_on()
        stages = (await running.admin.pipeline_status("totals")).stages
        databases = [rows("SELECT name FROM name", file)[0][0] for file in ("COUNTS", "TOTALS")]
        assert [one.database for one in stages] == ["", "", *databases]
        for names in VICTIMS:
            if "router-1" in names:  # Positions fall behind, so many records are redelivered.
                cluster.processes["router-1"].pause()
                await goes_on()
            for name in names:
                cluster.processes[name].kill()
            for name in names:
                cluster.processes[name].start()
            await goes_on()
        trigger = ["checkpoint", "trigger", "totals", "--to", f"{tmp_path}/saved/", "-o", "json"]
        # A message about waiting for the pipeline may follow the JSON.
        saved, _ = json.JSONDecoder().raw_decode(await running.conveyor(*trigger))
        await goes_on()
        await is_right_since(0)
        for file in ("COUNTS", "TOTALS"):
            assert len(rows("SELECT * FROM notes", file)) < sold() / 2
            assert len(rows("SELECT * FROM marks", file)) == 1
        rows("DELETE FROM totals")
        await running.conveyor("checkpoint", "restore", saved["name"])
        await running.conveyor("resume", "totals")
        await goes_on()
        await is_right_since(saved["positions"][0]["ordinal"])


@contextmanager
def alone(script: Path, folder: Path) -> Iterator[grpc.Channel]:
    """Run a service without a cluster, with its database in `folder`, and kill it on exit."""
    environment = {**os.environ, "CONVEYOR_PROTOS": str(ROOT / "proto"), "PORT": "0"}
    command = ["node", str(script)]
    with subprocess.Popen(command, cwd=folder, env=environment, stdout=subprocess.PIPE) as process:
        try:
            port = int(process.stdout.readline().split()[-1])
            with grpc.insecure_channel(f"127.0.0.1:{port}") as channel:
                yield channel
        finally:
            process.kill()


def test_the_sample_of_the_page_transforms_a_record(tmp_path: Path, node_example: Path) -> None:
    """The transform at the top of docs/other-languages.md runs as printed."""
    page = (ROOT / "docs" / "other-languages.md").read_text()
    script = node_example / "upper.js"
    script.write_text(page.partition("```javascript\n")[2].partition("```")[0])
    request = transform_pb2.TransformRequest(records=[record_pb2.Record(payload=b"tea")])
    with alone(script, tmp_path) as channel:
        response = TransformStub(channel).Process(request, timeout=30)
    assert [record.payload for record in response.records] == [b"TEA"]
    assert response.parents == [0]


@pytest.mark.long
@pytest.mark.timeout(600)
def test_node_keeps_each_rule_of_the_page(tmp_path: Path, with_sqlite: Path) -> None:
    """Direct calls check the rules that a kill would exercise only by chance."""
    origin, stage = Origin("p", "sales", "0"), {"pipeline": "p", "stage": "s", "incarnation": 1}

    def numbers(offsets: Iterable[int], ended: int = 0, **call: object) -> list[int | str]:
        """Return the outputs' numbers, then the failure kinds. Offset 9 has invalid JSON."""
        request = transform_pb2.TransformRequest(
            call=record_pb2.Call(**{**stage, **call}),
            records=[record_pb2.Record(payload=b"?" if one == 9 else b"{}") for one in offsets],
            lineage=b"".join(lineage(origin, one, 0) for one in offsets),
            ended=lineage(origin, ended, 0) if ended else b"",
        )
        answer = TransformStub(channel).Process(request, timeout=30)
        kinds = [record_pb2.FailureKind.Name(one.kind)[13:] for one in answer.failures]
        return [*(json.loads(one.payload)["number"] for one in answer.records), *kinds]

    def is_ahead(offset: int) -> bool:
        request = state_pb2.MarkStateRequest(**stage, reached=[lineage(origin, offset, 0)])
        return StageStateStub(channel).MarkState(request, timeout=30).ahead

    with alone(with_sqlite / "counted.js", tmp_path) as channel:
        assert numbers([1, 0, 1]) == [1, 2, 1]
    with alone(with_sqlite / "counted.js", tmp_path) as channel:
        assert numbers([0, 9, 3, 1]) == [2, 3, 1, "REJECT"]
        assert (is_ahead(3), is_ahead(4)) == (True, False)
        assert numbers([4], ended=3) == [4]
        assert numbers([0, 1, 2, 3], ended=1) == [3]
        assert numbers([0], incarnation=2) == [1]
        assert numbers([5], database="another") == ["BUSY"]
        write, entry = StageStateStub(channel).WriteState, {"name": "counts", "key": "null"}
        entries = [state_pb2.StateEntry(**entry, value="70")]
        write(state_pb2.WriteStateRequest(**stage, first=True, entries=entries))
        with pytest.raises(grpc.RpcError, match="1 entries have arrived of 2"):
            write(state_pb2.WriteStateRequest(**stage, total=2))
        assert numbers([5]) == [5]
        for _ in range(2):
            write(state_pb2.WriteStateRequest(**stage, total=1))
        assert numbers([6]) == [71]
        write(state_pb2.WriteStateRequest(**stage, total=0))
        assert numbers([7]) == [1]
    with alone(with_sqlite / "totals.js", tmp_path) as channel:
        sale = b'{"product": "tea", "total": 1, "number": 1}'
        request = sink_pb2.SinkRequest(
            call=record_pb2.Call(**stage),
            records=[record_pb2.Record(payload=one) for one in (b"{}", sale, sale)],
            lineage=b"".join(lineage(origin, one, 0) for one in range(3)),
            turns=[7, 7, 8],
        )
        failures = SinkStub(channel).Write(request, timeout=30).failures
        assert [(one.index, one.kind) for one in failures] == [
            (0, record_pb2.FAILURE_KIND_RETRY),
            (1, record_pb2.FAILURE_KIND_BUSY),
        ]


def check_service(command: Sequence[str], directory: Path, *options: str) -> tuple[int, str]:
    """Start a service, run every check, and return the exit code and the output."""
    (port,) = free_ports(1)
    environment = {"PORT": str(port), "CONVEYOR_PROTOS": str(ROOT / "proto")}
    service = LocalProcess("service", command, directory / "log", environment, directory=directory)
    service.start()
    try:
        with grpc.insecure_channel(f"127.0.0.1:{port}") as channel:
            ServiceInfoStub(channel).Describe(DescribeRequest(), wait_for_ready=True, timeout=60)
        words = [program("conveyor"), "check-service", f"127.0.0.1:{port}", "--records=-"]
        words += ["--write", "--acknowledge", f"--stop={service.pid}", *options]
        done = subprocess.run(
            words, input=json.dumps(SAMPLE), capture_output=True, text=True, check=False
        )
    finally:
        service.kill()
    assert not done.stderr
    return done.returncode, done.stdout


def skipped_checks(command: Sequence[str], directory: Path) -> set[str]:
    """Assert that a service passes without warnings, and return the checks that were skipped."""
    code, output = check_service(command, directory, "--strict", "--output=json")
    assert code == 0, output
    checks = json.loads(output)["checks"]
    return {f"{one['kind']} {one['check']}" for one in checks if one["verdict"] != "passed"}


@pytest.mark.long
def test_check_service_passes_the_node_transform(tmp_path: Path, node_example: Path) -> None:
    assert not skipped_checks(["node", str(node_example / "priced.js")], tmp_path)


@pytest.mark.long
def test_check_service_passes_a_python_process(tmp_path: Path) -> None:
    assert not skipped_checks(app("amount_due"), tmp_path)


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.parametrize("name", ["journal", "counted", "totals"])
def test_check_service_passes_node_with_storage(
    tmp_path: Path, with_sqlite: Path, name: str
) -> None:
    skipped = skipped_checks(["node", str(with_sqlite / f"{name}.js")], tmp_path)
    assert skipped == ({"sink failures"} if name == "journal" else set())


@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.parametrize("language", ["go", "java"])
def test_check_service_passes_a_compiled_example(
    tmp_path: Path, request: pytest.FixtureRequest, language: str
) -> None:
    """The examples omit the optional streaming methods, and their sinks accept any payload."""
    skipped = skipped_checks(request.getfixturevalue(language), tmp_path)
    assert skipped == {"transform stream", "sink stream", "sink failures"}


@pytest.mark.long
@pytest.mark.parametrize(
    ("statement", "code", "line"),
    [
        ("JSON.parse(payload)", 0, "warning +failures +one bad record failed the whole call"),
        ("payload.includes('not') && process.exit(1)", 1, "failed +failures .*\n.* crashed"),
        ("process.removeAllListeners('SIGTERM')", 0, "warning +shutdown +SIGTERM aborted"),
        ("process.removeAllListeners('SIGTERM').on('SIGTERM', () => {})", 0, "still runs 5 s"),
    ],
    ids=["throws", "crashes", "dies at once", "never exits"],
)
def test_check_service_explains_a_faulty_process(
    tmp_path: Path, node_example: Path, statement: str, code: int, line: str
) -> None:
    handler = f"({{records}}) => records.forEach(({{payload}}) => {statement})"
    script = f"require('{node_example}/conveyor').serve('Sink', {{name: 'faulty'}}, {handler})"
    found, output = check_service(["node", "-e", script], tmp_path, "--timeout=5")
    assert re.search(line, output), output
    assert found == code


def archived_order(source: str, offset: int) -> dict[str, object]:
    quantity, price = offset % 4, 100 + offset
    amounts = {"total": quantity * price, "tax": price // 5, "shipping": 50 * quantity}
    order = {"id": f"{source}-{offset}", "quantity": quantity, "price": price}
    return {**order, **amounts, "due": sum(amounts.values())}


@pytest.mark.long
@pytest.mark.timeout(1200)
@pytest.mark.asyncio
async def test_four_languages_survive_a_kill_of_each_process(
    tmp_path: Path, node_example: Path, go: list[str], java: list[str]
) -> None:
    """Both archives end up with exactly one correct file for each order that was read."""
    environment = {"CONVEYOR_PROTOS": str(ROOT / "proto"), "HEARTBEAT_INTERVAL_SECS": "1"}

    async def committed() -> dict[str, int]:
        found = {"go": 0, "java": 0}
        with suppress(ControlError):
            positions = await running.checkpoints.get_positions("default/shop")
            found.update({one.stage: one.ordinal for one in positions})
        return found

    async def advances(after: str) -> None:
        async def is_beyond(limits: dict[str, int]) -> bool:
            return all(at > limits.get(name, 0) + 100 for name, at in (await committed()).items())

        await wait_until(partial(is_beyond, {}), f"positions after {after}", timeout_seconds=120)
        has_moved = partial(is_beyond, await committed())
        await wait_until(has_moved, f"progress after {after}", timeout_seconds=120)

    async with deployed(tmp_path, routers=1, environment=environment) as running:
        cluster = running.cluster
        cluster.add_service("go", go, {"ARCHIVE": str(tmp_path / "go")})
        cluster.add_service("java", java, {"ARCHIVE": str(tmp_path / "java")})
        cluster.add_service("node", ["node", str(node_example / "priced.js")])
        cluster.add_service("python", app("amount_due"))
        cluster.start()
        await running.wait_for_services(8, timeout_seconds=120)
        await running.apply(FOUR_LANGUAGES)
        await advances("the start")
        for name, process in cluster.processes.items():
            process.pause()  # Records pile up, so that the kill interrupts their delivery.
            await asyncio.sleep(0.3)
            process.kill()
            process.start()
            await advances(f"killing {name}")
        await running.conveyor("pause", "shop")
        await running.wait_for_phase("shop", "Stopped", timeout_seconds=120)
        ends = await committed()
    expected = [archived_order(name, at) for name in ends for at in range(ends[name]) if at % 4]
    for language in ("go", "java"):
        found = [json.loads(file.read_text()) for file in (tmp_path / language).glob("*.json")]
        assert sorted(found, key=itemgetter("id")) == sorted(expected, key=itemgetter("id"))
