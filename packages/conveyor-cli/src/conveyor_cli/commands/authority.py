"""``conveyor authority``: the key that makes certificates, for routers that begin together."""

import time
from pathlib import Path

import click

from conveyor_cli.backup.authority import decrypted, given_passphrase, passphrase_file_option
from conveyor_cli.errors import CommandFailed, ExitCode
from conveyor_grpc.identity.authority import Authority
from conveyor_grpc.identity.authority_backup import AuthorityBackup
from conveyor_grpc.identity.files import write_whole
from conveyor_raft.cli.lazy_group import examples
from conveyor_raft.cli.options import PathParam

CERTIFICATE, KEY = "ca.pem", "ca-key.pem"


@click.command(
    epilog=examples(
        "conveyor authority ./ca", "conveyor authority ./ca --from-backup s3://backups/prod"
    )
)
@click.argument("folder", type=PathParam(file_okay=False))
@click.option(
    "--from-backup",
    "source",
    metavar="SOURCE",
    help="Extract the authority from this backup file, directory or URL instead.",
)
@click.option("--number", type=click.IntRange(min=1), help="Which backup of SOURCE, not the last.")
@passphrase_file_option
def authority(
    folder: Path, source: str | None, number: int | None, passphrase_file: Path | None
) -> None:
    """Make an authority for routers that begin together.

    FOLDER gets `ca.pem`, whom to believe, and `ca-key.pem`: whoever has that can be anybody in the
    cluster. Give both to every router, CONVEYOR_SECURITY__CA and CONVEYOR_SECURITY__CA_KEY. A
    cluster that grows from one router by join tokens needs none of this.
    """
    key = folder / KEY
    if key.exists():
        raise CommandFailed(
            f"{folder} has an authority already", ExitCode.REFUSED, "choose another folder"
        )
    if source is not None:
        saved = _from_backup(source, number, given_passphrase(passphrase_file))
        certificates, key_pem = saved.authorities_pem, saved.key_pem
    else:
        made = Authority.create(time.time())
        certificates, key_pem = made.pem, made.key_pem
    try:
        write_whole(folder / CERTIFICATE, certificates)
        write_whole(key, key_pem, private=True)
    except OSError as error:
        raise CommandFailed(f"{folder} cannot be written: {error}", ExitCode.REFUSED) from error
    click.echo(f"{folder / CERTIFICATE} and {key}: give both to every router, and to nobody else")


def _from_backup(source: str, number: int | None, passphrase: str | None) -> AuthorityBackup:
    from conveyor_cli.commands.backup import offline_backup  # noqa: PLC0415 - slow import

    with offline_backup(source, number) as backup:
        found = decrypted(backup.header, passphrase)
    if found is None:
        raise CommandFailed(
            f"{source} does not include the certificate authority",
            ExitCode.NOT_FOUND,
            "`conveyor backup --list` shows which backups do; without --from-backup this command"
            " creates a new authority",
        )
    return found
