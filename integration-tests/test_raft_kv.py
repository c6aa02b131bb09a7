"""The example of a replicated key-value store, as its README runs it: three real processes."""

from __future__ import annotations

import asyncio
import contextlib
import signal
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import aiohttp
import pytest
import pytest_asyncio
from harness.obedient_nodes import free_addresses

pytestmark = [pytest.mark.asyncio, pytest.mark.timeout(600), pytest.mark.long]
DEADLINE = 120
EXAMPLE = Path(__file__).parents[1] / "examples" / "raft_kv"


class Store:
    """Three server processes, and clients for them."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        addresses = free_addresses(6)
        self.raft, self.http = addresses[:3], addresses[3:]
        self.processes: dict[int, asyncio.subprocess.Process] = {}
        self.session = aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(DEADLINE))

    async def start(self, node_id: int) -> None:
        peers = [f"{number}={address}" for number, address in enumerate(self.raft, 1)]
        with (self.folder / f"{node_id}.log").open("ab") as log:
            self.processes[node_id] = await asyncio.create_subprocess_exec(
                *(sys.executable, str(EXAMPLE / "server.py"), "--id", str(node_id)),
                *("--http", self.http[node_id - 1], "--data", str(self.folder / str(node_id))),
                *("--peers", *peers),
                stdout=asyncio.subprocess.PIPE,
                stderr=log,
            )
        output = self.processes[node_id].stdout
        assert output is not None
        async with asyncio.timeout(DEADLINE):
            line = (await output.readline()).decode()
        assert "serves http://" in line, (self.folder / f"{node_id}.log").read_text()

    async def stop(self, node_id: int, number: signal.Signals) -> int:
        process = self.processes.pop(node_id)
        process.send_signal(number)
        async with asyncio.timeout(DEADLINE):
            return await process.wait()

    async def put(self, node_id: int, key: str, value: str) -> bool:
        """Put through one node, following redirects; return whether it was acknowledged."""
        with contextlib.suppress(aiohttp.ClientError, TimeoutError):
            url = f"http://{self.http[node_id - 1]}/keys/{key}"
            async with self.session.put(url, data=value.encode()) as response:
                return response.status == 200
        return False

    async def leader(self) -> int:
        """Return the ID of the node that reports being the leader."""
        async with asyncio.timeout(DEADLINE):
            while True:
                for node_id in self.processes:
                    status = await self.json(node_id, "/status")
                    if status.get("role") == "leader":
                        return node_id
                await asyncio.sleep(0.1)

    async def json(self, node_id: int, path: str) -> dict[str, Any]:
        try:
            async with self.session.get(f"http://{self.http[node_id - 1]}{path}") as response:
                return dict(await response.json())
        except aiohttp.ClientError:
            return {}

    async def cli(self, *arguments: str) -> tuple[int, str, str]:
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, str(EXAMPLE / "kv.py"), "--timeout", "30"),
            *("--endpoints", ",".join(self.http), *arguments),
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
        )
        async with asyncio.timeout(DEADLINE):
            out, err = await process.communicate()
        assert process.returncode is not None
        return process.returncode, out.decode(), err.decode()


@pytest_asyncio.fixture
async def store(tmp_path: Path) -> AsyncIterator[Store]:
    store = Store(tmp_path)
    await asyncio.gather(*(store.start(node_id) for node_id in (1, 2, 3)))
    yield store
    for node_id in list(store.processes):
        await store.stop(node_id, signal.SIGKILL)
    await store.session.close()


async def test_nothing_acknowledged_is_lost_when_the_leader_is_killed(store: Store) -> None:
    """Acknowledged writes survive `kill -9` of the leader, and then of all nodes."""
    leader = await store.leader()
    survivors = [node_id for node_id in (1, 2, 3) if node_id != leader]
    acknowledged: list[str] = []
    killed = asyncio.Event()

    async def write(writer: int) -> None:
        for number in range(60):
            key = f"w{writer}-{number}"
            if await store.put(survivors[writer % 2], key, key):
                acknowledged.append(key)
            if len(acknowledged) >= 100 and not killed.is_set():
                killed.set()
                await store.stop(leader, signal.SIGKILL)

    await asyncio.gather(*(write(writer) for writer in range(6)))
    assert killed.is_set()
    assert await store.leader() != leader
    async with asyncio.timeout(DEADLINE):
        while not await store.put(survivors[0], "after", "after"):
            await asyncio.sleep(0.1)
    acknowledged.append("after")
    await store.start(leader)
    for node_id in (1, 2, 3):
        await until_read(store, node_id, acknowledged)
    for node_id in (1, 2, 3):
        await store.stop(node_id, signal.SIGKILL)
    await asyncio.gather(*(store.start(node_id) for node_id in (1, 2, 3)))
    await until_read(store, 2, acknowledged)


async def until_read(store: Store, node_id: int, keys: list[str]) -> None:
    """Check the keys with a linearizable read, as soon as the node can serve one."""
    async with asyncio.timeout(DEADLINE):
        while "error" in (found := await store.json(node_id, "/keys?limit=10000")) or not found:
            await asyncio.sleep(0.1)
    assert {key: found.get(key) for key in keys} == {key: key for key in keys}


async def test_the_command_line_and_the_words_of_every_refusal(store: Store) -> None:
    """The CLI supports conditions, ranges, TTLs and watches, and explains its errors."""
    await store.leader()
    assert await store.cli("put", "colour", "green") == (0, "{}\n", "")
    assert await store.cli("get", "colour") == (0, "green\n", "")
    assert (await store.cli("put", "colour", "blue", "--expect", "green"))[0] == 0
    code, out, _ = await store.cli("put", "colour", "red", "--expect", "green")
    assert (code, out) == (1, '{"error": "the current value is b\'blue\'"}\n')
    url, for_ever = f"http://{store.http[0]}/watch?prefix=lease/", aiohttp.ClientTimeout(None)
    async with store.session.get(url, timeout=for_ever) as watch, asyncio.timeout(DEADLINE):
        assert (await store.cli("put", "lease/1", "me", "--absent", "--ttl-ms", "300"))[0] == 0
        while (await watch.content.readline()) != b'{"lease/1": null}\n':
            pass  # The key may expire before the watch reports its value.
    assert await store.cli("list") == (0, '{"colour": "blue"}\n', "")
    code, out, _ = await store.cli("get", "shade")
    assert (code, out) == (1, '{"error": "key \'shade\' not found"}\n')
    assert (await store.cli("delete", "colour"))[0] == 0
    async with store.session.put(f"http://{store.http[0]}/keys/k?ttl_ms=soon", data=b"") as refused:
        assert refused.status == 400


async def test_a_leader_that_is_told_to_stop_hands_over(store: Store) -> None:
    """On SIGTERM the leader transfers leadership and exits with code 0."""
    leader = await store.leader()
    assert await store.put(leader, "before", "x")
    assert await store.stop(leader, signal.SIGTERM) == 0
    other = next(iter(store.processes))
    assert (await store.json(other, "/status"))["leader_id"] not in (None, leader)
    assert await store.put(other, "after", "x")


async def test_what_keeps_a_server_from_starting_is_said_in_one_line(store: Store) -> None:
    """A data directory that is in use causes a one-line error, not a traceback."""
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, str(EXAMPLE / "server.py"), "--id", "1"),
        *("--data", str(store.folder / "1"), "--peers", f"1={free_addresses(1)[0]}"),
        stderr=asyncio.subprocess.PIPE,
    )
    async with asyncio.timeout(DEADLINE):
        _, err = await process.communicate()
    assert process.returncode == 1
    assert err.startswith(b"server.py: ")
    assert err.count(b"\n") == 1
