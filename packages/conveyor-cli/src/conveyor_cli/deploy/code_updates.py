"""Copy a release's code into the project's working directory, and leave the data there alone.

Code and data share a directory, as under `conveyor dev`, so that a database whose path is relative
to `__file__` or to the working directory is on the volume.
"""

from __future__ import annotations

import hashlib
import json
from pathlib import Path

from conveyor_cli.deploy.project_tree import CODE_SUFFIXES
from conveyor_cli.deploy.volume import PROJECT, Volume
from conveyor_cli.errors import CommandFailed
from conveyor_grpc.identity.files import write_whole

_RECORD = "code.json"


def update_code(code: Path, volume: Volume) -> None:
    """Add, replace and remove the files in which two releases differ.

    Raises:
        CommandFailed: The release would overwrite a file that may be data. Nothing was changed.
    """
    work = volume.path / PROJECT
    former: dict[str, str] = json.loads(volume.read(_RECORD) or "{}")
    wanted = {str(one.relative_to(code)): _digest(one) for one in code.rglob("*") if one.is_file()}
    present = {name: _digest(work / name) for name in former | wanted}
    replaceable = {
        name
        for name, digest in present.items()
        if name.endswith(CODE_SUFFIXES) or digest in ("", former.get(name), wanted.get(name))
    }
    if modified := sorted(wanted.keys() - replaceable):
        raise CommandFailed(
            f"the release would overwrite {', '.join(modified)} in {work}, which it did not write",
            next_move="if that is data, generate again without its --include; otherwise delete it",
        )
    for name in sorted(replaceable):
        if name not in wanted:
            (work / name).unlink(missing_ok=True)
        elif present[name] != wanted[name]:
            write_whole(work / name, (code / name).read_bytes())
    volume.write(_RECORD, json.dumps(wanted))


def _digest(path: Path) -> str:
    if not path.exists():
        return ""
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()
