"""What `conveyor connectors check` tests for the `redis` source and sink."""

from __future__ import annotations

from contextlib import aclosing

from conveyor_connectors.connector import Finding
from conveyor_connectors.policy import Policy
from conveyor_connectors.redis.client import Client
from conveyor_connectors.redis.reading import read_page
from conveyor_connectors.redis.settings import RedisSettings
from conveyor_sdk import Busy


async def check_source(config: RedisSettings, policy: Policy) -> list[Finding]:
    """Run each command that the source needs."""
    subject = f"stream {config.stream}"
    async with aclosing(Client(config, policy)) as client:
        page = await read_page(client, config.stream, 0, 1)
        await client.call(["XREAD", "STREAMS", config.stream, "$"])
        found = Finding(subject, "ok", f"entries: {page.extent.added - page.extent.removed}")
        if not page.last_id:
            found = Finding(
                subject, "warning", "it does not exist", "add an entry, or correct stream"
            )
        return [found, *await _durability(client)]


async def check_sink(config: RedisSettings, policy: Policy) -> list[Finding]:
    """Queue a write without running it. Redis checks the ACLs and its role at that point."""
    async with aclosing(Client(config, policy)) as client:
        (length,) = await client.transaction(["XLEN", config.stream])
        if isinstance(length, Exception):
            raise client.busy(length)
        await client.call(["MULTI"], ["XADD", config.stream, "*", "check", ""], ["DISCARD"])
        found = Finding(f"stream {config.stream}", "ok", f"writable; entries: {length}")
        return [found, *await _durability(client)]


async def _durability(client: Client) -> list[Finding]:
    try:
        info = await client.call(["INFO"])
    except Busy:  # The connectors do not need this privilege.
        return []
    findings = []
    if b"aof_enabled:0" in info:
        problem = "a crash of Redis loses the entries since its last snapshot"
        findings.append(Finding("persistence", "warning", problem, "set appendonly yes"))
    if b"maxmemory_policy:allkeys" in info:
        problem = "Redis can evict the whole stream when its memory is full"
        findings.append(Finding("eviction", "warning", problem, "set maxmemory-policy noeviction"))
    return findings
