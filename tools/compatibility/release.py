"""Record a release in `released/NAME`, and compare a checkout with all recorded releases.

A recording contains:

- `api/MODULE.pyi`: the module's public Python names.
- `surface.json`: flags, variables, keys, exit codes, events and metrics, read from the source.
- `connectors.json`: the keys of every connector, with their defaults and accepted values.
- `running.json`: metrics and the keys of the CLI's JSON output, read from running processes.
- `protocols.binpb`: the protocols as a buf image.
- `stored/`: the data that its processes stored, and the values expected from reading it.
"""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from compatibility import (
    api,
    commands,
    connector_settings,
    offered,
    outputs,
    protocols,
    running,
    stored,
    surface,
)
from compatibility.breaks import Break
from compatibility.stubs import stub

ROOT = Path(__file__).resolve().parents[2]
RELEASED = ROOT / "released"
EXCEPTIONS = RELEASED / "exceptions.toml"
APPLICATION = Path(__file__).with_name("application")


def releases() -> list[Path]:
    """Return the directories of all recorded releases."""
    return sorted(path.parent for path in RELEASED.glob("*/surface.json"))


def breaks(root: Path) -> Iterator[Break]:
    """Yield a checkout's breaking changes. Its packages must be installed."""
    packages = offered.load(root)
    today = surface.surface(root)
    settings = connector_settings.described(commands.connector_schemas())
    for release in releases():
        yield from api.changed(release / "api", packages)
        yield from protocols.changed(release / "protocols.binpb", root)
        yield from surface.lost(json.loads((release / "surface.json").read_text()), today)
        if (file := release / "connectors.json").exists():
            yield from connector_settings.changed(json.loads(file.read_text()), settings)


def record(root: Path, release: Path) -> None:
    """Record a checkout's public interfaces, and the data stored by a sample run.

    Raises:
        FileExistsError: The release is already recorded.
    """
    if release.exists():
        raise FileExistsError(f"{release} already exists")
    with tempfile.TemporaryDirectory() as directory:
        whole = Path(directory, "release")
        _record(root, whole)
        shutil.copytree(whole, release)


def _record(root: Path, release: Path) -> None:
    release.mkdir()
    packages = offered.load(root)
    (release / "api").mkdir()
    for module, names in offered.offered(root, packages).items():
        (release / "api" / f"{module}.pyi").write_text(stub(packages[module], names))
    protocols.keep(release / "protocols.binpb", root)
    _write(release / "surface.json", surface.surface(root))
    settings = connector_settings.described(commands.connector_schemas())
    (release / "connectors.json").write_text(connector_settings.dumped(settings))
    (release / "stored").mkdir()
    _write(release / "running.json", asyncio.run(_run(release / "stored")))
    _record_with_harness(release / "stored")


def _record_with_harness(kept: Path) -> None:
    """Make the recordings that need the servers of the integration tests."""
    paths = [os.environ.get("PYTHONPATH"), ROOT / "integration-tests", ROOT / "tools"]
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(map(str, filter(None, paths)))}
    command = [sys.executable, "-m", "harness.recorded", str(kept)]
    subprocess.run(command, check=True, env=environment)


async def _run(kept: Path) -> dict[str, list[str]]:
    """Run the application once, save its stored data, and return the processes' outputs."""
    with tempfile.TemporaryDirectory() as directory:
        async with running.shop(Path(directory), APPLICATION / "shop.py", copied=False) as shop:
            await shop.apply(APPLICATION / "shop.yaml")
            shop.open()
            await shop.until_read(running.ORDERS)
            answered = await outputs.answered(shop)
            await stored.keep(shop, kept)
    for file in APPLICATION.glob("shop.*"):
        shutil.copyfile(file, kept / file.name)
    return answered


def _write(file: Path, content: Any) -> None:
    file.write_text(json.dumps(content, indent=1) + "\n")
