"""The release workflow's publishing action accepts the files that the packages build.

The action brings its own twine, which rejects a metadata version newer than itself. So each package
sets the version that hatchling writes.
"""

from __future__ import annotations

import os
import re
import subprocess
import threading
import tomllib
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]
PROJECTS = sorted(ROOT.glob("packages/*/pyproject.toml"))
ACTION = "v1.12.4"
ACTION_TWINE = ("--from", "twine==6.1.0", "--with", "packaging==24.2", "twine")
METADATA_VERSION = "2.4"
"""The newest that this twine accepts. Update all three when the workflow gets a newer action."""


def test_every_package_writes_metadata_that_the_pinned_action_accepts() -> None:
    workflow = (ROOT / ".github" / "workflows" / "release.yml").read_text()
    assert re.findall(r"gh-action-pypi-publish@[0-9a-f]{40} # (\S+)", workflow) == [ACTION]
    for project in PROJECTS:
        targets = tomllib.loads(project.read_text())["tool"]["hatch"]["build"]["targets"]
        for kind in ("wheel", "sdist"):
            assert targets[kind].get("core-metadata-version") == METADATA_VERSION, (project, kind)


@pytest.fixture
def index() -> Iterator[tuple[str, list[str]]]:
    """The URL of an upload endpoint on loopback, and the names of the files that it received."""
    received: list[str] = []

    class Upload(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            form = self.rfile.read(int(self.headers["Content-Length"]))
            received.append(re.findall(rb'name="content"; filename="(.+?)"', form)[0].decode())
            self.send_response(200)
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Upload) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}/", received
        server.shutdown()


@pytest.mark.long
@pytest.mark.timeout(600)
def test_the_twine_of_the_pinned_action_uploads_every_package(
    tmp_path: Path, index: tuple[str, list[str]]
) -> None:
    url, received = index
    environment = {**os.environ, "CONVEYOR_NATIVE": "false"}
    environment |= {"TWINE_USERNAME": "__token__", "TWINE_PASSWORD": "test"}

    def uv(*arguments: str | Path) -> None:
        subprocess.run(["uv", *arguments], cwd=ROOT, env=environment, check=True)

    uv("build", "-q", "--all-packages", "--no-sources", "--out-dir", tmp_path)
    files = sorted(tmp_path.glob("conveyor_*"))
    assert len(files) == 2 * len(PROJECTS)
    uv("tool", "run", *ACTION_TWINE, "check", "--strict", *files)
    uv("tool", "run", *ACTION_TWINE, "upload", "--non-interactive", "--repository-url", url, *files)
    assert sorted(received) == [file.name for file in files]
