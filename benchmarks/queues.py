"""Each queue source in a real pipeline, beside a bare consumer that uses the same library.

The pipeline has a router, a sidecar, a connector host and a sink that counts records. Both variants
drain a backlog of JSON messages, and are timed from their first batch to their last. The bare
consumer only counts messages. The target is half of its throughput.

A system is a module in `queue_systems/`, whose context manager `filled(payloads)` starts a server.
It yields the source's config and the bare consumer, a function that takes a `Meter`.
"""

from __future__ import annotations

import argparse
import asyncio
import importlib
import json
import sys
import tempfile
from pathlib import Path
from typing import Any

from chain.ending import ends_in_order
from consensus.rows import rates_beside, save, tell
from queue_systems import Meter
from whole_jobs.hosted import until_ready
from whole_jobs.pipelines import apply_manifest

from conveyor_cli.processes import LocalCluster, free_ports, wait_until
from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients import RouterAdminClient
from conveyor_sdk import run, sink

HERE = Path(__file__).resolve().parent
SYSTEMS = sorted(path.stem for path in (HERE / "queue_systems").glob("[a-z]*.py"))
sys.path.append(str(HERE.parent / "integration-tests"))


def serve(count: int, result: Path) -> None:
    """Run the sink, which writes its throughput to a file at the end."""
    meter = Meter(count)

    @sink
    async def counter(payloads: list[bytes]) -> None:
        meter.add(len(payloads))
        if meter.rate:
            await asyncio.to_thread(result.write_text, str(meter.rate))

    run(counter)


async def in_pipeline(
    cluster: LocalCluster, system: str, config: dict[str, Any], count: int
) -> float:
    """Return the throughput of a source."""
    directory, secrets = cluster.directory, cluster.directory / "secrets"
    result, policy = directory / "rate", directory / "policy.json"
    result.touch()
    secrets.mkdir()
    policy.write_text(json.dumps({"connectors": [system], "connect": ["localhost:*"]}))
    if "password" in config:
        (secrets / "password").write_text(config["password"])
        config = config | {"password": "${file:password}"}
    (directory / "sockets").mkdir(mode=0o700)
    shared = {"CONVEYOR_DISCOVERY__SOCKETS": str(directory / "sockets")}
    host = [
        "-m",
        "conveyor_connectors.host",
        f"--policy={policy}",
        f"--state={directory / 'state'}",
    ]
    port, sink_port = free_ports(2)
    cluster.add_routers(1)
    cluster.add("connectors", [sys.executable, *host], shared)
    command = [sys.executable, str(HERE / "queues.py"), f"--serve={result}", f"--messages={count}"]
    cluster.add("sink", command, {"PORT": str(sink_port)})
    cluster.add_sidecar(
        "sidecar", port, [sink_port], shared | {"CONVEYOR_SECRETS_DIR": str(secrets)}
    )
    cluster.start()
    stages = [
        {"id": "queue", "source": f"connector/{system}", "config": config},
        {"id": "count", "sink": "counter"},
    ]
    manifest = {"apiVersion": "conveyor/v1", "kind": "Pipeline", "metadata": {"name": "queue"}}
    async with LeaderChannel(cluster.router_addresses) as channel:
        admin = RouterAdminClient(channel)
        await until_ready(cluster, admin, directory / "sockets")
        await apply_manifest(admin, manifest | {"spec": {"stages": stages}})
    processes = list(cluster.processes.values())
    await wait_until(
        lambda: bool(result.read_text()), "the last record", timeout_seconds=90, needs=processes
    )
    return float(result.read_text())


def measure(system: str, count: int) -> list[dict[str, Any]]:
    """Run both variants, each with a new server."""
    filled = importlib.import_module(f"queue_systems.{system}").filled
    payloads = [b'{"id":%d,"text":"%s"}' % (n, b"x" * 180) for n in range(count)]
    with filled(payloads) as (_, consume):
        consume(meter := Meter(count))
    with (
        filled(payloads) as (config, _),
        tempfile.TemporaryDirectory() as directory,
        LocalCluster(Path(directory), {}) as cluster,
    ):
        rate = asyncio.run(in_pipeline(cluster, system, config, count))
    bare = f"{system}, bare consumer"
    return rates_beside({bare: [meter.rate], f"{system}, pipeline": [rate]}, bare, bench="queues")


def main() -> None:
    """Measure, print and save."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--json", type=Path, metavar="FILE", help="Write the results to this file.")
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=SYSTEMS)
    parser.add_argument("--messages", type=int, default=200_000, help="The size of the backlog.")
    parser.add_argument("--serve", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.serve:
        serve(options.messages, options.serve)
        return
    ends_in_order()
    rows = [row for system in options.systems for row in measure(system, options.messages)]
    tell(rows)
    save(rows, options.json)


if __name__ == "__main__":
    main()
