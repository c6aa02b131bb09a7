"""Marked secrets do not leak from a secured cluster across kills, backups and queries."""

from __future__ import annotations

import asyncio
import json
import os
import re
import time
import urllib.request
import zlib
from collections.abc import Iterator, Mapping
from contextlib import closing
from pathlib import Path
from typing import Any

import boto3
import pytest
from harness.apps import app
from harness.servers.minio import CREDENTIALS, REGION, MinioServer
from harness.traces import TraceReceiver

from conveyor_cli.processes import (
    LocalCluster,
    children_of,
    free_ports,
    program,
    wait_until,
)
from conveyor_grpc.identity.authority import Authority

PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: visits}
spec:
  stages:
    - {id: visits, source: visits, config: {key: "${file:visits/key}"}}
    - {id: ledger, sink: ledger, config: {url: "postgres://app:${env:PGPASSWORD}@db/x"}}
"""
REFERENCE = "no connection with postgres://app:${env:PGPASSWORD}@db/x"
STORE = {**CREDENTIALS, "AWS_REGION": REGION}
PASSWORD, KEY = "marked-password-4711", "marked-key-0815"
PRIVATE = "marked-payload-1234"
_ZLIB = re.compile(rb"\x78[\x01\x5e\x9c\xda]")


class WholeTraces(TraceReceiver):
    """Keeps the raw bytes of every export request."""

    def __init__(self) -> None:
        super().__init__()
        self.content = bytearray()

    async def Export(self, request, context):
        self.content += request.SerializeToString()
        return await super().Export(request, context)


@pytest.fixture
def bucket(minio: MinioServer) -> str:
    """The URL of an empty bucket, whose secret is marked."""
    minio.make_bucket("kept")
    return f"s3://kept?endpoint={minio.endpoint}"


class Secured:
    """A router on loopback that requires mutual TLS, and a logged-in operator."""

    def __init__(self, folder: Path, traces: str) -> None:
        self.folder = folder
        home = folder / "home"
        home.mkdir()
        self.cluster = LocalCluster(
            folder,
            {
                "HOME": str(home),
                "CONVEYOR_LOG__LEVEL": "debug",
                "OTEL_EXPORTER_OTLP_ENDPOINT": traces,
                "OTEL_BSP_SCHEDULE_DELAY": "200",
            },
        )
        self.said = ""
        """The combined output of all commands."""

    async def conveyor(self, *words: str, expect: int | None = 0, quiet: bool = False) -> str:
        """Run a command and collect its output. With `quiet`, collect only standard error."""
        process = await asyncio.create_subprocess_exec(
            program("conveyor"),
            *words,
            env={**os.environ, **self.cluster.environment, **STORE},
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
        )
        output, errors = (part.decode() for part in await process.communicate())
        assert expect in (None, process.returncode), f"{words}: {output}{errors}"
        self.said += errors if quiet else output + errors
        return output


def unpacked(data: bytes) -> bytes:
    """Return the data, followed by any zlib streams in it, decompressed."""
    parts = [data]
    for found in _ZLIB.finditer(data):
        try:
            parts.append(zlib.decompressobj().decompress(data[found.start() :]))
        except zlib.error:
            continue
    return b"\0".join(parts)


def files(folder: Path) -> Iterator[tuple[Path, bytes]]:
    for path in sorted(folder.rglob("*")):
        if path.is_file():
            yield path.relative_to(folder), unpacked(path.read_bytes())


def page(port: int, path: str) -> bytes:
    with urllib.request.urlopen(f"http://127.0.0.1:{port}{path}", timeout=10) as answer:
        return answer.read()


@pytest.mark.long
@pytest.mark.asyncio
@pytest.mark.timeout(240)
async def test_no_secret_is_where_it_need_not_be(tmp_path: Path, bucket: str) -> None:
    """No log, trace, metric, response, state or backup contains a password, key or token.

    This holds even if a service quotes its own secret. Payloads appear only in dead letters and
    spill files.
    """
    authority = Authority.create(time.time())
    (tmp_path / "ca.pem").write_bytes(authority.pem)
    (tmp_path / "ca-key.pem").write_bytes(authority.key_pem)
    secrets = tmp_path / "secrets"
    (secrets / "visits").mkdir(parents=True)
    (secrets / "visits" / "key").write_text(KEY)
    port, sidecar_port, metrics, router_metrics = free_ports(4)

    async with WholeTraces() as traces:
        running = Secured(tmp_path, traces.endpoint)
        with running.cluster as cluster:
            (router,) = cluster.add_routers(
                1,
                environment={
                    **STORE,
                    "CONVEYOR_SECURITY__CA": str(tmp_path / "ca.pem"),
                    "CONVEYOR_SECURITY__CA_KEY": str(tmp_path / "ca-key.pem"),
                    "CONVEYOR_METRICS__LISTEN_ADDR": f"127.0.0.1:{router_metrics}",
                    "CONVEYOR_BACKUP__URL": bucket,
                    "CONVEYOR_BACKUP__INTERVAL_SECS": "10",
                },
            )
            cluster.start()

            async def logged_in() -> bool:
                said = await running.conveyor(
                    "login", "--data-dir", str(tmp_path / "router-1"), expect=None
                )
                return "logged in as operator" in said

            await wait_until(logged_in, "a login", needs=[router])
            token = await running.conveyor(
                "token", "create", "--sidecar", "--uses", "1", quiet=True
            )
            cluster.add(
                "service",
                app("indiscreet_services"),
                {"PORT": str(port), "KEY": KEY, "PRIVATE": PRIVATE},
            )
            sidecar = cluster.add_sidecar(
                "sidecar",
                sidecar_port,
                [port],
                {
                    "CONVEYOR_JOIN": token.strip(),
                    "CONVEYOR_SECRETS_DIR": str(secrets),
                    "PGPASSWORD": PASSWORD,
                    "METRICS_PORT": str(metrics),
                    "HEARTBEAT_INTERVAL_SECS": "0.5",
                    "CONVEYOR_DISCOVERY__INTERVAL_MS": "500",
                },
            )
            cluster.start()
            (tmp_path / "visits.yaml").write_text(PIPELINE)
            await running.conveyor("apply", "-f", str(tmp_path / "visits.yaml"))

            kept = tmp_path / "sidecar" / "dead-letters"

            def more_than(size: int) -> bool:
                return sum(path.stat().st_size for path in kept.rglob("*") if path.is_file()) > size

            await wait_until(lambda: more_than(500), "dead letters", timeout_seconds=90)
            command_lines = b"".join(
                Path(f"/proc/{pid}/cmdline").read_bytes()
                for process in cluster.processes.values()
                for pid in (process.pid, *children_of(process.pid))
            )
            seen = {"command lines": command_lines, "first metrics": page(metrics, "/metrics")}
            sidecar.kill()
            router.kill()
            cluster.start()
            await wait_until(lambda: more_than(5_000), "more of them", timeout_seconds=90)
            listed = await running.conveyor("dlq", "ls", "visits", "-o", "json")
            assert {group["reason"] for group in json.loads(listed)["groups"]} == {REFERENCE}
            identity = tmp_path / "router-1" / "identity"
            for words in (
                "get pipelines -o yaml",
                "why visits",
                "status visits -o json",
                "token list -o json",
                "audit visits -o json",
                f"backup {tmp_path / 'saved'} --identity {identity}",
            ):
                await running.conveyor(*words.split())
            seen |= {
                "metrics": page(metrics, "/metrics"),
                "router": page(router_metrics, "/metrics"),
            }
            stored = _objects(bucket)
            assert {place.split("/")[1] for place in stored} == {
                "cluster-backups",
                "cluster-documents",
            }
            assert (tmp_path / "saved").exists()

    secret = token.partition("@")[0].rpartition(".")[2].strip()
    keys = _keys(tmp_path)
    assert len(secret) > 10
    assert len(keys) >= 4
    marked: dict[str, tuple[str, ...]] = {
        PASSWORD: (),
        KEY: ("secrets/visits/key",),
        STORE["AWS_SECRET_ACCESS_KEY"]: (),
        secret: (),
        PRIVATE: ("sidecar/dead-letters/", "sidecar/spill/"),
        **dict.fromkeys(keys, ("ca-key.pem", "home/", "sidecar/identity/", "router-1/identity/")),
    }
    everything: Mapping[str, bytes] = {
        **seen,
        **{str(path): content for path, content in files(tmp_path)},
        **stored,
        "commands": running.said.encode(),
        "traces": bytes(traces.content),
    }
    assert b"visits" in everything["traces"]
    found = [
        f"{mark} in {place}"
        for mark, allowed in marked.items()
        for place, content in everything.items()
        if mark.encode() in content and not place.startswith(allowed)
    ]
    assert not found, "\n".join(found)
    kept = b"".join(everything.values())
    assert all(mark.encode() in kept for mark, allowed in marked.items() if allowed)


def _client(bucket: str) -> Any:
    return boto3.client(
        "s3",
        endpoint_url=bucket.partition("endpoint=")[2],
        region_name="us-east-1",
        aws_access_key_id=STORE["AWS_ACCESS_KEY_ID"],
        aws_secret_access_key=STORE["AWS_SECRET_ACCESS_KEY"],
    )


def _objects(bucket: str) -> dict[str, bytes]:
    with closing(_client(bucket)) as client:
        return {
            f"bucket/{one['Key']}": unpacked(
                client.get_object(Bucket="kept", Key=one["Key"])["Body"].read()
            )
            for one in client.list_objects_v2(Bucket="kept").get("Contents", [])
        }


def _keys(folder: Path) -> set[str]:
    """Return one line of every private key in the directory."""
    found = set()
    for path in folder.rglob("*.pem"):
        text = path.read_text()
        for key in re.findall(r"PRIVATE KEY-----\n(.+)\n(.+)\n", text):
            found.add(key[1])
    return found
