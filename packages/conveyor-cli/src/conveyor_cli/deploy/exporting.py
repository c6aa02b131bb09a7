"""Export the state of a stopped project.

The archive has a backup of the router, not a checkpoint. A backup keeps the record IDs, table
boundaries and database identities, so the deployment resumes as `conveyor dev` itself would.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import tempfile
from collections.abc import Sequence
from pathlib import Path

from conveyor_cli.deploy.project_tree import is_code, paths_in
from conveyor_cli.deploy.state_archive import pack
from conveyor_cli.deploy.volume import BACKUP, CONNECTORS, PIPELINES, PROJECT, RECORDS, SIDECAR
from conveyor_cli.dev.project import Project, near
from conveyor_cli.dev.project_files import STATE_DIRECTORY
from conveyor_cli.dev.state_directory import EXPORTED, last_used, state_directory
from conveyor_cli.errors import CommandFailed
from conveyor_cli.processes import LocalCluster, free_ports, program, wait_until
from conveyor_raft.cli.commands.backup import BackupRequest, take_backup
from conveyor_raft.cli.options import Reach
from conveyor_raft.errors import RaftError

ROUTER_TIMEOUT_S = 120.0


def export_state(project: Project, target: Path, exclude: Sequence[str]) -> list[str]:
    """Write the archive, keep the project from running again, and return the archived files."""
    state = last_used(project.directory)
    if not (state / "router").is_dir():
        raise CommandFailed(
            f"{near(project.directory)} has no state: `conveyor dev` has not run there",
            next_move="to start a deployment from scratch, run `conveyor migrate skip` in it",
        )
    if target.exists():
        raise CommandFailed(f"{target} already exists", next_move="choose another name")
    with (
        state_directory(project.directory, state, exported_ok=True),
        tempfile.TemporaryDirectory(prefix="conveyor-export-") as scratch,
    ):
        paths = _project_data(project, (*exclude, os.path.relpath(state, project.directory)))
        # With --state-dir, the default databases of transforms are in the state directory.
        paths |= {f"{PROJECT}/{path.name}": path for path in state.glob("*.state.sqlite*")}
        for part in (SIDECAR, CONNECTORS):
            if (state / part).is_dir():
                kept = paths_in(state / part, ("lock", "spill", "identity", "sidecar-id"))
                paths |= {str(path.relative_to(state)): path for path in kept}
        if (state / PIPELINES).exists():
            paths[f"{RECORDS}/{PIPELINES}"] = state / PIPELINES
        paths[f"{RECORDS}/{BACKUP}"] = asyncio.run(_back_up(state / "router", Path(scratch)))
        target.touch(0o600, exist_ok=False)
        try:
            with target.open("wb") as output:
                pack(paths, output)
        except BaseException:
            target.unlink()
            raise
        (state / EXPORTED).write_text(
            f"this project's state was exported to {target.absolute()}, so running it here could "
            "process the same records as the deployment. If the two share no source or "
            f"destination, or the export is unused, delete {state / EXPORTED}"
        )
        return [name for name, path in paths.items() if path.is_file()]


def _project_data(project: Project, exclude: Sequence[str]) -> dict[str, Path]:
    top, place = project.directory, os.environ.get("CONVEYOR_STATE", "")
    databases = (top / Path(place).expanduser()).resolve()
    is_inside = databases.is_relative_to(top.resolve())
    if "://" not in place and (not is_inside or STATE_DIRECTORY in databases.parts):
        raise CommandFailed(
            f"CONVEYOR_STATE is {place}, which an export does not include",
            next_move="move that directory into the project, and set the relative path in .env",
        )
    found = {}
    for path in paths_in(top, exclude):
        name = path.relative_to(top)
        # The journal of a linked database is beside the target, so a copy could be incomplete.
        if path.is_symlink() and not is_code(path, project):
            raise CommandFailed(
                f"{name} is a symbolic link",
                next_move=f"replace it with its target, or give --exclude {name} and mount it",
            )
        if (path.is_file() or path.is_dir()) and not is_code(path, project):
            found[f"{PROJECT}/{name}"] = path
    return found


async def _back_up(data: Path, scratch: Path) -> Path:
    """Run the project's router without a sidecar, so that no record moves, and back it up."""
    client, raft = (f"127.0.0.1:{port}" for port in free_ports(2))
    (scratch / "router.yaml").write_text("{}\n")
    # The caller's settings may be those of the production routers.
    command = ["env", *(f"-u{name}" for name in os.environ if name.startswith("CONVEYOR_"))]
    command += [f"CONVEYOR_CHECKPOINTS__LOCATIONS={scratch}", program("conveyor-router")]
    command += [f"--config={scratch}/router.yaml", "--node-id=1", f"--data-dir={data}"]
    request = BackupRequest(scratch / BACKUP, "conveyor migrate export")

    async def is_taken() -> bool:
        with contextlib.suppress(RaftError):
            await take_backup(Reach((raft,), 10.0, None), request)
        return request.file.exists()

    with LocalCluster(scratch) as cluster:
        router = cluster.add("router", [*command, f"--listen-addr={client}", f"--raft-addr={raft}"])
        router.start()
        await wait_until(is_taken, "a backup", timeout_seconds=ROUTER_TIMEOUT_S, needs=[router])
    return request.file
