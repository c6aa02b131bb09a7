"""Collect the output of running processes: CLI JSON, metrics and HTTP endpoints."""

from __future__ import annotations

import asyncio
import json
import re
import urllib.error
import urllib.request
from collections.abc import Iterable, Iterator
from typing import Any

from click.testing import CliRunner

from compatibility.breaks import Break
from compatibility.running import PIPELINE, Shop
from conveyor_cli.main import cli

COMMANDS = (
    "status",
    "get pipelines",
    "get services",
    "get sidecars",
    "get assignments",
    "get positions",
    "get documents",
    f"describe pipeline {PIPELINE}",
    "describe service orders",
    f"why {PIPELINE}",
    f"audit {PIPELINE}",
    f"dlq ls {PIPELINE}",
)
PAGES = ("/metrics", "/healthz", "/readyz")
FAMILY = re.compile(r"^# TYPE (\S+) (?!histogram|summary)", re.MULTILINE)
SELDOM = re.compile(r"conveyor_raft_.+_(count|sum|max)_total")
"""Metrics that appear only after their first observation."""


Answered = dict[str, list[str]]


async def answered(shop: Shop) -> Answered:
    """Return the keys of each command's JSON output, the HTTP endpoints and the metrics."""
    texts = await pages(shop)
    return {
        "outputs": await asyncio.to_thread(printed_keys, shop.cluster.endpoints),
        "pages": sorted(page for page in PAGES if all(texts[f"{at}{page}"] for at in shop.pages)),
        "metrics": sorted({name for text in texts.values() for name in FAMILY.findall(text)}),
    }


def lost(old: Answered, new: Answered, counted: Iterable[str]) -> Iterator[Break]:
    """Yield the outputs of a release that the current processes no longer produce.

    Args:
        old: The release's outputs.
        new: The current outputs.
        counted: The names in a Raft node's `statistics()`. Each becomes a metric once it has been
            incremented.
    """
    for page in sorted({*old["pages"]} - {*new["pages"]}):
        yield Break(page, "is no longer served", "keep serving it")
    later = {f"conveyor_raft_{name}_total" for name in counted}
    for name in sorted({*old["metrics"]} - {*new["metrics"]} - later):
        if not SELDOM.fullmatch(name):
            yield Break(name, "is no longer exported", "export it alongside its replacement")
    told = {key.rpartition(".")[0] for key in new["outputs"]}
    for key in sorted({*old["outputs"]} - {*new["outputs"]}):
        if key.rpartition(".")[0] in told:  # Otherwise the whole mapping was empty in this run.
            yield Break(key, "is no longer in the JSON output", "keep it alongside the new key")


def printed_keys(endpoints: str) -> list[str]:
    """Return the keys in the commands' JSON output."""
    keys: set[str] = set()
    for command in COMMANDS:
        keys.update(f"conveyor {command}: .{key}" for key in _keys(printed(command, endpoints)))
    return sorted(keys)


def printed(command: str, endpoints: str) -> Any:
    """Run a command and return its parsed JSON output. Call it outside an event loop.

    Raises:
        RuntimeError: The command printed nothing.
    """
    words = [*command.split(), "--endpoint", endpoints, "--output", "json"]
    result = CliRunner().invoke(cli, words)
    if not result.stdout:
        raise RuntimeError(f"conveyor {command}: {result.output or result.exception}")
    return json.loads(result.stdout)


def _keys(value: Any) -> Iterator[str]:
    if isinstance(value, dict):
        for key, inner in value.items():
            yield key
            yield from (f"{key}.{deeper}" for deeper in _keys(inner))
    elif isinstance(value, list):
        for inner in value:
            yield from _keys(inner)


async def pages(shop: Shop) -> dict[str, str]:
    """Return the body of each HTTP endpoint by URL, or an empty string on an HTTP error."""
    addresses = [f"{process}{page}" for process in shop.pages for page in PAGES]
    texts = await asyncio.gather(*(asyncio.to_thread(_page, address) for address in addresses))
    return dict(zip(addresses, texts, strict=True))


def _page(address: str) -> str:
    try:
        with urllib.request.urlopen(address, timeout=10) as page:
            return str(page.read().decode())
    except urllib.error.HTTPError:
        return ""
