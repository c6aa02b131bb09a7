"""Write generated files without overwriting edits.

The marker file records the digest of each file as it was generated. An edited file is kept for as
long as its generated content stays the same; after that, replacing it needs the user's consent.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping
from pathlib import Path

from conveyor_cli.dev.project_files import GENERATED_MARKER
from conveyor_cli.errors import CommandFailed


def write_files(out: Path, files: Mapping[str, bytes], *, force: bool) -> dict[str, list[str]]:
    """Bring a directory up to date, and return the names that were written, removed and kept.

    Raises:
        CommandFailed: An edit would be lost. Nothing was changed.
    """
    former = _recorded(out / GENERATED_MARKER)
    wanted = {name: digest(content) for name, content in files.items()}
    names = sorted(former | wanted)
    present = {name: digest((out / name).read_bytes()) for name in names if (out / name).exists()}
    differing = [name for name in names if present.get(name) != wanted.get(name)]
    edited = [one for one in differing if present.get(one) not in (None, former.get(one))]
    kept = [] if force else edited
    if conflicts := [name for name in kept if former.get(name) != wanted.get(name)]:
        raise CommandFailed(
            f"nothing was written, because it would overwrite your {', '.join(conflicts)} in {out}",
            next_move="generate into another directory and compare, or overwrite with --force",
        )
    written = [name for name in differing if name in wanted and name not in kept]
    removed = [name for name in differing if name not in wanted]
    out.mkdir(parents=True, exist_ok=True)
    (out / GENERATED_MARKER).touch()
    for name in removed:
        (out / name).unlink()
    for name in written:
        (out / name).parent.mkdir(parents=True, exist_ok=True)
        (out / name).write_bytes(files[name])
    (out / GENERATED_MARKER).write_text(json.dumps(wanted, indent=1, sort_keys=True) + "\n")
    return {"written": written, "removed": removed, "kept": kept}


def digest(content: bytes) -> str:
    """Return the SHA-256 digest in hexadecimal."""
    return hashlib.sha256(content).hexdigest()


def _recorded(marker: Path) -> dict[str, str]:
    """Return the recorded digests. Without a valid record, every existing file counts as edited."""
    try:
        found = dict(json.loads(marker.read_text()))
    except (FileNotFoundError, TypeError, ValueError):
        return {}
    return {name: one for name, one in found.items() if not {"/", ".."} & {*Path(name).parts}}
