"""Compare writes over gRPC with etcd, using the same client.

Three durable conveyor-raft nodes serve etcd's `etcdserverpb.KV/Put` on a replicated dictionary, so
the client process is identical for both. The RPC dominates the result: a Python gRPC server is
limited to about 3,000 calls per second.
"""

from __future__ import annotations

import asyncio
import json
import shutil
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import grpc

from consensus.processes import SCRIPT, Cluster, free_ports, say
from consensus.processor_time import processor_seconds
from consensus.rows import row, summary
from consensus.throughput import START_SECONDS, VALUE
from conveyor_raft import KeyValueCommand, KeyValueStateMachine, RaftConfig, RaftNode

CLIENTS = (1, 64)
CHANNELS = 4
METHOD = "/etcdserverpb.KV/Put"
START_ETCD_SECONDS = 30.0
PROCESSOR_TIME = "CPU time, all nodes"
FIGURES = (("rate", "calls/s"), ("p50", "ms"), ("p99", "ms"), (PROCESSOR_TIME, "µs/call"))


def put_request(key: bytes, value: bytes) -> bytes:
    """Encode a `PutRequest`: the key is field 1, the value is field 2, both shorter than 16 KiB."""
    return b"".join(
        bytes((tag, len(data) & 0x7F | 0x80, len(data) >> 7)) + data
        for tag, data in ((0x0A, key), (0x12, value))
    )


def put_fields(request: bytes) -> tuple[bytes, bytes]:
    """Decode what `put_request` encodes."""
    length = request[1] & 0x7F | request[2] << 7
    return request[3 : 3 + length], request[6 + length :]


async def serve(number: int, addresses: list[str], folder: Path) -> None:
    """Run one node, with a port for clients, until its standard input is closed."""
    config = RaftConfig(
        node_id=number,
        data_dir=folder / str(number),
        listen_address=addresses[number - 1],
        election_timeout_min_ms=1000,
        election_timeout_max_ms=2000,
        heartbeat_interval_ms=200,
    )
    async with RaftNode(config, KeyValueStateMachine(), addresses) as node:

        async def put(request: bytes, context: Any) -> bytes:
            key, value = put_fields(request)
            await node.propose(KeyValueCommand.put(key.decode(), value))
            return b""

        server = grpc.aio.server()
        handler = grpc.method_handlers_generic_handler(
            "etcdserverpb.KV", {"Put": grpc.unary_unary_rpc_method_handler(put)}
        )
        server.add_generic_rpc_handlers((handler,))
        port = server.add_insecure_port("127.0.0.1:0")
        await server.start()
        await node.wait_for_leader(START_SECONDS)
        say({"ready": number})
        while line := await asyncio.to_thread(sys.stdin.readline):
            match json.loads(line):
                case ["leads"]:
                    say({"leads": node.is_leader})
                case ["port"]:
                    say({"port": port})
        await server.stop(None)


async def client(address: str, clients: int, seconds: float) -> dict[str, float]:
    """Keep `clients` calls in flight for `seconds`; return the rate and latencies."""
    channels = [
        grpc.aio.insecure_channel(address, options=[("grpc.use_local_subchannel_pool", 1)])
        for _ in range(min(clients, CHANNELS))
    ]
    puts = [channel.unary_unary(METHOD) for channel in channels]
    await asyncio.gather(*(put(put_request(b"warm", VALUE), timeout=10) for put in puts))
    latencies: list[float] = []
    until = time.perf_counter() + seconds

    async def one(number: int) -> None:
        put, request = puts[number % len(puts)], put_request(b"key-%d" % number, VALUE)
        while (begin := time.perf_counter()) < until:
            await put(request, timeout=10)
            latencies.append(time.perf_counter() - begin)

    await asyncio.gather(*(one(number) for number in range(clients)))
    for channel in channels:
        await channel.close()
    return summary(latencies, seconds)


class Etcd:
    """Three etcd servers with their default settings."""

    def __init__(self) -> None:
        self.folder = Path(tempfile.mkdtemp(prefix="etcd-bench-"))
        ports = free_ports(6)
        peers, self.clients = ports[:3], [f"127.0.0.1:{port}" for port in ports[3:]]
        cluster = ",".join(f"n{n}=http://127.0.0.1:{port}" for n, port in enumerate(peers))
        self.processes = [
            subprocess.Popen(
                [
                    *("etcd", "--name", f"n{n}", "--data-dir", str(self.folder / str(n))),
                    *("--listen-peer-urls", f"http://127.0.0.1:{peer}"),
                    *("--initial-advertise-peer-urls", f"http://127.0.0.1:{peer}"),
                    *("--listen-client-urls", f"http://{self.clients[n]}"),
                    *("--advertise-client-urls", f"http://{self.clients[n]}"),
                    *("--initial-cluster", cluster, "--log-level", "error"),
                ],
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
            )
            for n, peer in enumerate(peers)
        ]

    def leader(self) -> str:
        """Return the address of the leader."""
        until = time.monotonic() + START_ETCD_SECONDS
        while time.monotonic() < until:
            for address in self.clients:
                try:
                    status = _status(address)
                except (TimeoutError, OSError):
                    continue
                if status.get("leader", "0") == status["header"]["member_id"]:
                    return address
            time.sleep(0.2)
        raise RuntimeError("etcd has no leader")

    def close(self) -> None:
        """Stop the servers and delete their data."""
        for process in self.processes:
            process.terminate()
        for process in self.processes:
            process.wait(10)
        shutil.rmtree(self.folder, ignore_errors=True)


def _status(address: str) -> dict[str, Any]:
    request = urllib.request.Request(f"http://{address}/v3/maintenance/status", data=b"{}")
    with urllib.request.urlopen(request, timeout=2) as answer:
        status: dict[str, Any] = json.load(answer)
    return status


def measure(
    address: str, servers: Sequence[subprocess.Popen[Any]], runs: int, seconds: float
) -> dict[int, list[dict[str, float]]]:
    """Run the client against one server, in a new process for each run.

    The CPU time of all `servers` is reported per call.
    """
    results: dict[int, list[dict[str, float]]] = {}
    for clients in CLIENTS:
        command = [sys.executable, str(SCRIPT), "--call", address, "--clients", str(clients)]
        results[clients] = []
        for _ in range(runs):
            before = sum(processor_seconds(server.pid) for server in servers)
            found = json.loads(subprocess.check_output([*command, "--seconds", str(seconds)]))
            spent = sum(processor_seconds(server.pid) for server in servers) - before
            found[PROCESSOR_TIME] = spent / max(found["count"], 1) * 1e6
            results[clients].append(found)
    return results


def run(runs: int, seconds: float) -> list[dict[str, Any]]:
    """Measure conveyor-raft, and etcd if it is installed; return the result rows."""
    cluster = Cluster("puts")
    try:
        port = cluster.leader().ask("port")["port"]
        servers = [node.process for node in cluster.nodes.values()]
        ours = measure(f"127.0.0.1:{port}", servers, runs, seconds)
    finally:
        cluster.close()
    beside: dict[int, list[dict[str, float]]] = {}
    if shutil.which("etcd") is None:
        print("raft: skipped the comparison with etcd: no etcd server is installed")
    else:
        etcd = Etcd()
        try:
            beside = measure(etcd.leader(), etcd.processes, runs, seconds)
        finally:
            etcd.close()
    rows = []
    for clients, measured in ours.items():
        for metric, unit in FIGURES:
            peers = sorted(one[metric] for one in beside.get(clients, []))
            baseline = peers[len(peers) // 2] if peers else None
            case = f"Put over gRPC, {clients} calls in flight (baseline: etcd)"
            rows.append(row(case, metric, unit, [one[metric] for one in measured], baseline))
    return rows
