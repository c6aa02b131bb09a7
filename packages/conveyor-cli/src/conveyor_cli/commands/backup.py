"""`conveyor backup` and `conveyor restore`: save and restore the cluster's state."""

import asyncio
import tempfile
import time
from collections.abc import Awaitable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar

import click

from conveyor_cli.backup import authority as backup_authority
from conveyor_cli.backup.authority import passphrase_file_option
from conveyor_cli.backup.offline_restore import NewRouter, Restored
from conveyor_cli.context import CommandContext, connected_command
from conveyor_cli.display.output import print_data
from conveyor_cli.errors import CommandFailed, ExitCode
from conveyor_control.backups.archive import ArchivedFile
from conveyor_control.backups.cluster_backups import ClusterBackups
from conveyor_control.core.catalog import CatalogManifest
from conveyor_control.errors import (
    CatalogManifestError,
    Fenced,
    StoreError,
    UnknownOutcome,
    UnreadableObject,
)
from conveyor_control.store.urls import open_store
from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.identity.authority_backup import ATTACHMENT
from conveyor_grpc.identity.files import Cluster, IdentityFiles
from conveyor_operations.overview.figures import age
from conveyor_raft.backup.format import BackupFile, BackupHeader, read_header, with_attachments
from conveyor_raft.cli.commands.backup import BackupRequest, take_backup
from conveyor_raft.cli.commands.restore import restore_running
from conveyor_raft.cli.failures import failure_of
from conveyor_raft.cli.lazy_group import examples
from conveyor_raft.cli.options import PathParam, Reach, parsed_members, run
from conveyor_raft.cli.output import print_table, size_of, time_of
from conveyor_raft.config import TlsConfig
from conveyor_raft.errors import RaftError
from conveyor_raft.remote import RemoteNode

if TYPE_CHECKING:
    from conveyor_control.backups.document_catalog import DocumentCatalog

T = TypeVar("T")


class _BackupLocation(NamedTuple):
    """A directory or bucket that holds backups, and the documents changed since the latest one."""

    backups: ClusterBackups
    documents: "DocumentCatalog"


class _Parts(NamedTuple):
    """A backup to restore, with the times of its state and documents in Unix milliseconds."""

    path: Path
    state_ms: int
    documents_ms: int
    header: BackupHeader

    def told(self) -> str:
        """Describe the age of the state and the documents."""
        now = time.time()
        state = age(now - self.state_ms / 1000)
        if self.documents_ms == self.state_ms:
            return f"the backup is {state} old"
        documents = age(now - self.documents_ms / 1000)
        return (
            f"pipeline and service documents were last changed {documents} ago; positions and all "
            f"other state are {state} old"
        )


identity_option = click.option(
    "--identity",
    type=PathParam(exists=True, file_okay=False),
    help=(
        "The `identity` directory in the data directory of a router on this machine. Required in "
        "a secured cluster, where only routers may read or replace the whole state."
    ),
)


@click.command(
    epilog=examples(
        "conveyor backup tonight.backup",
        "conveyor backup s3://backups/prod        # add a backup to the bucket",
        "conveyor backup --list s3://backups/prod",
        "conveyor backup tonight.backup --identity data/identity --passphrase-file passphrase",
    ),
)
@click.argument("target")
@click.option("--description", default="", help="A description to store with the backup.")
@click.option("--list", "listing", is_flag=True, help="List the backups in TARGET.")
@identity_option
@passphrase_file_option
@click.option("--ask-passphrase", is_flag=True, help="Prompt for the passphrase.")
@connected_command
def backup(
    context: CommandContext,
    *,
    target: str,
    description: str,
    listing: bool,
    identity: Path | None,
    passphrase_file: Path | None,
    ask_passphrase: bool,
) -> None:
    """Back up the cluster's documents, assignments and source positions.

    TARGET is a new file, or a location for many backups: a directory or s3://BUCKET/PREFIX. End the
    name of a new directory with a slash. Routers back up automatically to the location in their
    `backup.url` setting. The cluster keeps running during a backup. Dead letters are stored on the
    sidecars' disks and are not included.

    In a secured cluster, give a passphrase to include the certificate authority, encrypted. Without
    the authority, all sidecars and users need new tokens after the routers' disks are lost.
    """
    place = _place(target)
    if listing:
        if place is None:
            raise click.UsageError(f"--list needs a directory or a URL, and {target} is neither")
        _show(context, target, *context.run(lambda _: _told(_listed(place))))
        return

    async def work(client: RouterAdminClient) -> ArchivedFile | BackupFile:
        reach = await _leader(client, context, identity)
        if place is None:
            return await _take_file(reach, BackupRequest(Path(target), description), attachments)
        async with RemoteNode(*reach.endpoints, tls=reach.tls, timeout=reach.timeout) as node:
            return await place.backups.take(node, description, attachments)

    if place is None:
        _check_new_file(target)
    attachments = _attachments(identity, passphrase_file, ask=ask_passphrase)
    taken = context.run(lambda client: _told(work(client)))
    data = _data(taken) if isinstance(taken, ArchivedFile) else _file_data(taken)
    if context.output == "table":
        number = f"number {data['number']} in " if "number" in data else ""
        included = ", with the encrypted certificate authority" if data["authority"] else ""
        click.echo(f"saved {number}{target} ({size_of(data['size'])}){included}")
        if description and data.get("description", description) != description:
            click.echo(
                "nothing has changed since that backup, so it keeps its description", err=True
            )
    else:
        print_data({"kind": "Backup", "target": target, **data}, context.output)
    if identity is not None and not data["authority"]:
        move = "Include it with --passphrase-file or --ask-passphrase"
        click.echo(f"warning: this backup {backup_authority.MISSING}. {move}", err=True)


@click.command(
    epilog=examples(
        "conveyor restore tonight.backup",
        "conveyor restore s3://backups/prod",
        "conveyor restore s3://backups/prod --number 12 --check",
        "conveyor restore s3://backups/prod --data-dir data --node-id 1 --passphrase-file secret",
    ),
)
@click.argument("source")
@click.option(
    "--number",
    type=click.IntRange(min=1),
    help="The number of the backup in SOURCE. [default: the latest]",
)
@click.option("--check", is_flag=True, help="Report what would happen without changing anything.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@identity_option
@click.option(
    "--data-dir",
    type=PathParam(file_okay=False),
    help="Create this data directory for a router that is not running yet.",
)
@click.option("--node-id", type=click.IntRange(min=1), help="With --data-dir: that router's ID.")
@click.option(
    "--member",
    "members",
    multiple=True,
    metavar="ID=HOST:PORT[/CLIENT]",
    help="With --data-dir: a router of the new cluster and its Raft address; repeat it for each."
    " [default: the routers of the saved cluster]",
)
@click.option(
    "--cluster-word",
    default="",
    help=(
        "With --data-dir: any word, the same for all routers, that gives this cluster a "
        "different ID from other restores of the same backup."
    ),
)
@click.option(
    "--without-authority",
    is_flag=True,
    help="With --data-dir: restore only the state, which needs no passphrase. Start the routers"
    " with a copy of the certificate authority.",
)
@passphrase_file_option
@connected_command
def restore(
    context: CommandContext,
    *,
    source: str,
    number: int | None,
    check: bool,
    yes: bool,
    identity: Path | None,
    data_dir: Path | None,
    node_id: int | None,
    members: tuple[str, ...],
    cluster_word: str,
    without_authority: bool,
    passphrase_file: Path | None,
) -> None:
    """Restore a backup into the same cluster or into a new, empty one.

    SOURCE is a backup file, a directory or s3://BUCKET/PREFIX. Everything committed after the
    backup is undone. Sources resume from the saved positions, so records may be duplicated, but
    none is lost. Sidecars of the previous cluster exit and must be restarted. If that cluster comes
    back later, it cannot write to anything that the restored cluster has taken over.

    Routers that back up to SOURCE automatically also save pipeline and service documents there
    after each change. A restore into a different cluster includes these newer documents, unless you
    select one backup with --number.

    To recover a secured cluster whose routers are all lost, run this with --data-dir and --node-id
    for each router, then start them. That also restores the certificate authority, so existing
    sidecars and logins stay valid. Running routers always keep the authority that they have.
    """
    if data_dir is not None and node_id is not None:
        passphrase = (
            None if without_authority else backup_authority.given_passphrase(passphrase_file)
        )
        voters = parsed_members(members, "--member")
        router = NewRouter(data_dir, node_id, voters, cluster_word, not without_authority)
        with offline_backup(source, number) as parts:
            restored = router.restore(parts.path, passphrase, check=check)
        _show_offline(context, source, parts, restored)
        return
    if data_dir is not None or node_id is not None or members or cluster_word or without_authority:
        raise click.UsageError(
            "--data-dir and --node-id must be given together; --member, --cluster-word and "
            "--without-authority need both"
        )
    passphrase = backup_authority.explicit_passphrase(passphrase_file)
    place = _source(source, number)
    warnings: list[str] = []

    async def work(client: RouterAdminClient) -> tuple[Any, _Parts]:
        reach = await _leader(client, context, identity)
        with tempfile.TemporaryDirectory(prefix="conveyor-restore-") as directory:
            parts = await _fetched(place, source, Path(directory), number, reach)
            # The restore does not need the passphrase, but a recovery drill should test it.
            if passphrase is not None:
                backup_authority.decrypted(parts.header, passphrase)
            if warning := backup_authority.running_restore_warning(parts.header, identity):
                warnings.append(warning)
                click.echo(f"warning: {warning}", err=True)
            confirm = None if yes else partial(_ask, parts)
            done = await restore_running(reach, parts.path, validate_only=check, confirm=confirm)
            return done, parts

    done, parts = context.run(lambda client: _told(work(client)))
    _show_restored(context, source, parts, done, warnings, check=check)


def _show_restored(
    context: CommandContext,
    source: str,
    parts: _Parts,
    done: Any,
    warnings: list[str],
    *,
    check: bool,
) -> None:
    if context.output == "table":
        for warning in done.warnings if check else ():
            click.echo(f"note: {warning}")
        verb = "can be restored; generation" if check else "is restored: generation"
        click.echo(f"{source} {verb} {done.generation} {'would begin' if check else 'began'}")
        click.echo(parts.told())
    else:
        data = {
            "generation": done.generation,
            "warnings": [*done.warnings, *warnings],
            "checked": check,
            "state_ms": parts.state_ms,
            "documents_ms": parts.documents_ms,
        }
        print_data({"kind": "Restored", "source": source, **data}, context.output)


@contextmanager
def offline_backup(source: str, number: int | None) -> Iterator[_Parts]:
    """Provide a backup as a file, without contacting a router."""
    place = _source(source, number)
    with tempfile.TemporaryDirectory(prefix="conveyor-restore-") as directory:
        yield run(_told(_fetched(place, source, Path(directory), number, None)))


def _source(source: str, number: int | None) -> _BackupLocation | None:
    """Return the location of the backups, or None if `source` is an existing file."""
    place = _place(source)
    if place is None and number is not None:
        raise click.UsageError("--number needs a directory or a URL as SOURCE")
    if place is None and not Path(source).exists():
        raise CommandFailed(f"{source} does not exist", ExitCode.NOT_FOUND, "check the name")
    return place


def _show_offline(context: CommandContext, source: str, parts: _Parts, done: Restored) -> None:
    if context.output == "table":
        click.echo(f"{source} {done.summary()}")
        click.echo(parts.told())
    else:
        ages = {"state_ms": parts.state_ms, "documents_ms": parts.documents_ms}
        print_data({"kind": "Restored", "source": source, **done.data(), **ages}, context.output)
    for warning in done.warnings:
        click.echo(f"warning: {warning}", err=True)


def _attachments(identity: Path | None, file: Path | None, *, ask: bool) -> dict[str, str]:
    """Return the encrypted authority if there is a passphrase."""
    if identity is None:
        if file is not None or ask:
            raise click.UsageError(
                "a passphrase needs --identity, the directory that holds the certificate authority"
            )
        return {}
    passphrase = (
        backup_authority.prompt_passphrase(new=True)
        if ask
        else backup_authority.given_passphrase(file)
    )
    return {} if passphrase is None else backup_authority.encrypted(identity, passphrase)


async def _take_file(
    reach: Reach, request: BackupRequest, attachments: Mapping[str, str]
) -> BackupFile:
    if not attachments:
        return await take_backup(reach, request)
    with tempfile.TemporaryDirectory(prefix="conveyor-backup-") as directory:
        plain = BackupRequest(Path(directory, "state.backup"), request.description)
        taken = await take_backup(reach, plain)
        return await asyncio.to_thread(with_attachments, taken, attachments, request.file)


def _place(text: str) -> _BackupLocation | None:
    """Open a directory or bucket of backups, or return None if `text` names a file."""
    if text.strip() in {"", "-"}:
        raise click.UsageError("give a file, a directory or a URL")
    try:
        if "://" in text or text.lower().startswith(("s3:", "file:")):
            return _opened(text)
        if text.endswith("/") or Path(text).is_dir():
            return _opened(str(Path(text).absolute()))
    except ValueError as error:
        raise CommandFailed(str(error), ExitCode.REFUSED) from error
    except OSError as error:
        raise CommandFailed(f"{text}: {error.strerror}", ExitCode.REFUSED) from error
    return None


def _opened(url: str) -> _BackupLocation:
    # This import is slow, and a backup to a single file does not need it.
    from conveyor_control.backups.document_catalog import DocumentCatalog  # noqa: PLC0415

    store = open_store(url)
    return _BackupLocation(ClusterBackups(store), DocumentCatalog(store))


def _check_new_file(name: str) -> None:
    """Reject an existing file or a missing directory before a router does any work."""
    directory = Path(name).parent
    if Path(name).exists():
        raise CommandFailed(f"{name} already exists", ExitCode.REFUSED, "choose another name")
    if not directory.is_dir():
        raise CommandFailed(
            f"directory {directory} does not exist", ExitCode.REFUSED, "create it first"
        )


async def _fetched(
    place: _BackupLocation | None,
    name: str,
    directory: Path,
    number: int | None,
    reach: Reach | None,
) -> _Parts:
    """Download a backup to a file. The latest backup also gets any newer documents.

    Newer documents are left out when restoring into the cluster that was saved, because the purpose
    of that restore is to go back. If `place` is None, `name` is the backup file.
    """
    if place is None:
        return _all_of(Path(name), read_header(Path(name)))
    try:
        backup = await place.backups.fetch(directory / "state.backup", number)
    except LookupError as error:
        move = "run `conveyor backup --list` to see the available backups"
        raise CommandFailed(f"{error} in {name}", ExitCode.NOT_FOUND, move) from error
    if number is None:
        state, same_cluster = backup.header.state, False
        if reach is not None:
            async with RemoteNode(*reach.endpoints, tls=reach.tls, timeout=reach.timeout) as node:
                same_cluster = (await node.state_metadata()).cluster_id == state.cluster_id
        documents = await _newer(place, state.visible_index)
        if documents is not None and not same_cluster:
            from conveyor_control.backups.document_catalog import with_documents  # noqa: PLC0415

            path = directory / "newest.backup"
            await asyncio.to_thread(with_documents, backup, documents, path)
            parts = _all_of(path, backup.header)
            return parts._replace(documents_ms=documents.updated_at_ms)
    return _all_of(backup.path, backup.header)


def _all_of(path: Path, header: BackupHeader) -> _Parts:
    """Describe a backup whose state and documents date from the same moment."""
    return _Parts(path, header.created_at_ms, header.created_at_ms, header)


async def _newer(place: _BackupLocation, index: int) -> CatalogManifest | None:
    """Return the documents saved after the backup at log position `index`, if any."""
    documents = await place.documents.newest()
    return documents if documents is not None and documents.token > index else None


async def _listed(place: _BackupLocation) -> tuple[list[ArchivedFile], CatalogManifest | None]:
    """Return the backups, and the documents that were saved after the last one."""
    versions = await place.backups.archive.versions()
    try:
        return versions, await _newer(place, versions[0].token if versions else 0)
    except CatalogManifestError as error:
        click.echo(f"cannot read the documents saved after the latest backup: {error}", err=True)
        return versions, None


async def _leader(
    client: RouterAdminClient, context: CommandContext, identity: Path | None
) -> Reach:
    """Return the connection settings for the leader's Raft address."""
    tls = None if identity is None else _tls(identity)
    status = await client.cluster_status()
    for member in status.members:
        if member.leader:
            return Reach((member.raft_address,), context.timeout_s, tls)
    raise CommandFailed(
        "the routers have no leader",
        ExitCode.UNAVAILABLE,
        "run `conveyor status` to see which routers respond",
    )


def _tls(identity: Path) -> TlsConfig:
    """Return the TLS configuration from a router's identity directory."""
    files = IdentityFiles.within(identity)
    try:
        domain = Cluster.read(identity).trust_domain
    except (OSError, ValueError) as error:
        move = "give the `identity` directory in a router's data directory"
        raise CommandFailed(
            f"{identity} is not an identity directory: {error}", ExitCode.REFUSED, move
        ) from None
    return TlsConfig(
        certificate=files.certificate, key=files.key, ca=files.authorities, trust_domain=domain
    )


async def _told(work: Awaitable[T]) -> T:
    """Await `work`, and convert Raft and storage errors into command failures."""
    try:
        return await work
    except RaftError as error:
        raise failure_of(error) from error
    except Fenced as error:
        move = "another cluster backs up to that location; choose a different one"
        raise CommandFailed(str(error), ExitCode.REFUSED, move) from error
    except UnknownOutcome as error:
        raise CommandFailed(
            str(error), ExitCode.UNKNOWN, "check with `conveyor backup --list`"
        ) from error
    except StoreError as error:
        move = "fix the problem, or choose another location"
        raise CommandFailed(str(error), ExitCode.UNAVAILABLE, move) from error
    except CatalogManifestError as error:
        move = "`restore --number` restores one backup without the documents saved after it"
        raise CommandFailed(str(error), ExitCode.UNAVAILABLE, move) from error
    except UnreadableObject as error:
        move = (
            "list the backups with `conveyor backup --list`, and choose another with `restore "
            "--number`"
        )
        raise CommandFailed(str(error), ExitCode.NOT_FOUND, move) from error


def _ask(parts: _Parts, checked: Any) -> None:
    moment = time_of(checked.snapshot.state.timestamp_ms)
    click.echo(f"the cluster's state will be replaced by its state at {moment}", err=True)
    click.echo(f"  {parts.told()}", err=True)
    for line in checked.warnings:
        click.echo(f"  {line}", err=True)
    try:
        agreed = click.confirm("Continue?", err=True)
    except click.Abort:  # There is no input to read an answer from.
        agreed = False
        click.echo(err=True)
    if not agreed:
        raise CommandFailed(
            "not confirmed; nothing was changed", ExitCode.REFUSED, "confirm, or give --yes"
        )


def _show(
    context: CommandContext,
    place: str,
    versions: list[ArchivedFile],
    documents: CatalogManifest | None,
) -> None:
    if context.output != "table":
        changed_ms = None if documents is None else documents.updated_at_ms
        items = [*map(_data, versions)]
        data = {"kind": "BackupList", "items": items, "newer_documents_ms": changed_ms}
        print_data(data, context.output)
        return
    if not versions:
        click.echo(f"no backups in {place}", err=True)
        return
    print_table(
        ["NUMBER", "STATE OF", "SIZE", "GENERATION", "CLUSTER", "AUTHORITY", "DESCRIPTION"],
        [
            (
                one.number,
                time_of(one.facts["state_ms"]),
                size_of(one.size),
                one.facts["generation"],
                one.facts["cluster_id"][:12],
                "yes" if _data(one)["authority"] else "no",
                one.facts["description"],
            )
            for one in versions
        ],
    )
    if documents is not None:
        moment = time_of(documents.updated_at_ms)
        click.echo(f"pipeline and service documents are saved up to their change at {moment}")


def _data(version: ArchivedFile) -> dict[str, Any]:
    return {
        "number": version.number,
        "size": version.size,
        "sha256": version.sha256,
        **version.facts,
        "authority": ATTACHMENT in version.facts.get("attachments", ()),
    }


def _file_data(taken: BackupFile) -> dict[str, Any]:
    authority = ATTACHMENT in taken.header.attachments
    return {"size": taken.size, **taken.header.model_dump(), "authority": authority}
