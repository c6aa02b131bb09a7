"""What is kept of a release, in `released/NAME`, and the comparison of a checkout with all of them.

| | |
|---|---|
| `api/MODULE.pyi` | the Python names that a module offered |
| `surface.json` | flags, variables, keys, exit codes, events and metrics, from the source |
| `running.json` | metrics and the keys of the command line's JSON, from running processes |
| `protocols.binpb` | the protocols, as buf reads them |
| `stored/` | what its processes had stored, and what must be seen of it |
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

from compatibility import api, offered, outputs, protocols, running, stored, surface
from compatibility.breaks import Break
from compatibility.stubs import stub

ROOT = Path(__file__).resolve().parents[2]
RELEASED = ROOT / "released"
EXCEPTIONS = RELEASED / "exceptions.toml"
APPLICATION = Path(__file__).with_name("application")


def releases() -> list[Path]:
    """Return the folders of all releases."""
    return sorted(path.parent for path in RELEASED.glob("*/surface.json"))


def breaks(root: Path) -> Iterator[Break]:
    """Yield what a checkout, whose packages are installed here, does not offer as a release did."""
    packages = offered.load(root)
    today = surface.surface(root)
    for release in releases():
        yield from api.changed(release / "api", packages)
        yield from protocols.changed(release / "protocols.binpb", root)
        yield from surface.lost(json.loads((release / "surface.json").read_text()), today)


def record(root: Path, release: Path) -> None:
    """Keep what a checkout offers, and what its processes store when they do some work.

    Raises:
        FileExistsError: The release is there already.
    """
    if release.exists():
        raise FileExistsError(f"{release} is there already")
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
    """Run the application once; keep what is stored, and return what the processes answered."""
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
