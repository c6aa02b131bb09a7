"""Compare the protocols with those of a release, using `buf breaking`.

The rules under `breaking` in `buf.yaml` protect generated code in any language.
"""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path

from compatibility.breaks import Break


def changed(image: Path, root: Path) -> Iterator[Break]:
    """Yield the breaking changes in a checkout's protocols.

    Args:
        image: The release's protocols, as written by `keep`.
        root: The checkout.

    Raises:
        RuntimeError: A protocol cannot be read.
    """
    command = ("buf", "breaking", "--against", str(image), "--error-format", "json")
    done = subprocess.run(command, cwd=root, capture_output=True, text=True, check=False)
    if done.returncode and not done.stdout:
        raise RuntimeError(f"buf breaking: {done.stderr}")
    for line in done.stdout.splitlines():
        found = json.loads(line)
        place = found.get("path", "")
        yield Break(f"{place}: {found['message']}", found["type"], "keep it, deprecated")


def keep(image: Path, root: Path) -> None:
    """Write the protocols of a checkout into one file, without their comments."""
    command = ("buf", "build", "--exclude-source-info", "--output", str(image))
    subprocess.run(command, cwd=root, check=True)
