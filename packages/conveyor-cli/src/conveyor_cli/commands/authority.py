"""`conveyor authority`: create a certificate authority for routers that start together."""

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
@click.argument("directory", type=PathParam(file_okay=False))
@click.option(
    "--from-backup",
    "source",
    metavar="SOURCE",
    help="Extract the authority from this backup file, directory or URL instead.",
)
@click.option(
    "--number",
    type=click.IntRange(min=1),
    help="The number of the backup in SOURCE. [default: the latest]",
)
@passphrase_file_option
def authority(
    directory: Path, source: str | None, number: int | None, passphrase_file: Path | None
) -> None:
    """Create a certificate authority for routers that start together.

    Writes the CA certificate `ca.pem` and its private key `ca-key.pem` to DIRECTORY. Protect the
    key: it can issue a certificate for any identity in the cluster. Give both files to every
    router, with CONVEYOR_SECURITY__CA and CONVEYOR_SECURITY__CA_KEY. You do not need this command
    if you start one router and add the others with join tokens.
    """
    key = directory / KEY
    if key.exists():
        raise CommandFailed(
            f"{directory} already contains a certificate authority",
            ExitCode.REFUSED,
            "choose another directory",
        )
    if source is not None:
        saved = _from_backup(source, number, given_passphrase(passphrase_file))
        certificates, key_pem = saved.authorities_pem, saved.key_pem
    else:
        made = Authority.create(time.time())
        certificates, key_pem = made.pem, made.key_pem
    try:
        write_whole(directory / CERTIFICATE, certificates)
        write_whole(key, key_pem, private=True)
    except OSError as error:
        raise CommandFailed(f"cannot write to {directory}: {error}", ExitCode.REFUSED) from error
    click.echo(
        f"created {directory / CERTIFICATE} and {key}; give both to every router, and keep the key "
        "secret"
    )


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
