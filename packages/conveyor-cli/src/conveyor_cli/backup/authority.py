"""Store the certificate authority in a backup, and extract it again."""

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import click
from click.core import ParameterSource

from conveyor_cli.errors import CommandFailed, ExitCode
from conveyor_grpc.identity.authority_backup import (
    ATTACHMENT,
    AuthorityBackup,
    WrongPassphraseError,
    fingerprint_in,
    fingerprints,
    read_passphrase,
)
from conveyor_grpc.identity.files import Cluster, IdentityFiles
from conveyor_raft.backup.format import BackupHeader
from conveyor_raft.cli.options import PathParam

VARIABLE = "CONVEYOR_BACKUP__PASSPHRASE"
"""Routers read this variable too, so a command in a router's pod needs no option."""
MISSING = (
    "does not include the certificate authority. If all routers of a secured cluster are lost, its"
    " sidecars and users need new tokens, unless you have a copy of the authority"
)

passphrase_file_option = click.option(
    "--passphrase-file",
    type=PathParam(dir_okay=False),
    envvar=f"{VARIABLE}_FILE",
    show_envvar=True,
    help="File with the passphrase that encrypts the certificate authority in a backup. The"
    f" variable {VARIABLE} can hold the passphrase instead.",
)


def given_passphrase(file: Path | None) -> str | None:
    """Return the passphrase from a file or the environment; None if neither has one."""
    with _reported():
        return (os.environ.get(VARIABLE) or None) if file is None else read_passphrase(file)


def explicit_passphrase(file: Path | None) -> str | None:
    """Return the passphrase only if the command line names its file.

    A router's environment holds the current passphrase, which may not match an older backup.
    """
    source = click.get_current_context().get_parameter_source("passphrase_file")
    return given_passphrase(file) if source is ParameterSource.COMMANDLINE else None


def prompt_passphrase(*, new: bool) -> str:
    """Prompt for the passphrase without echoing it. A new passphrase must be confirmed."""
    return str(click.prompt("Passphrase", hide_input=True, confirmation_prompt=new, err=True))


def encrypted(identity: Path, passphrase: str) -> dict[str, str]:
    """Return the attachments for a backup, with the authority of a router's identity directory."""
    files = IdentityFiles.within(identity)
    assert files.authority_key is not None
    with _reported():
        try:
            authority = AuthorityBackup(
                Cluster.read(identity).trust_domain,
                files.authorities.read_bytes(),
                files.authority_key.read_bytes(),
            )
        except OSError as error:
            raise CommandFailed(
                f"cannot read the certificate authority: {error.filename}: {error.strerror}",
                ExitCode.REFUSED,
                "--identity must be the `identity` directory in a router's data directory; with "
                "an external authority, give no passphrase",
            ) from error
        return {ATTACHMENT: authority.encrypt(passphrase)}


def decrypted(header: BackupHeader, passphrase: str | None) -> AuthorityBackup | None:
    """Return the authority of a backup, or None if it has none. May prompt for the passphrase."""
    if ATTACHMENT not in header.attachments:
        return None
    if passphrase is None and not sys.stdin.isatty():
        raise CommandFailed(
            "the certificate authority in this backup is encrypted; nothing was changed",
            ExitCode.REFUSED,
            f"give --passphrase-file, or set {VARIABLE}",
        )
    with _reported():
        passphrase = prompt_passphrase(new=False) if passphrase is None else passphrase
        return AuthorityBackup.decrypt(header.attachments[ATTACHMENT], passphrase)


def running_restore_warning(header: BackupHeader, identity: Path | None) -> str:
    """Return a warning if a restore into running routers affects access, or an empty string."""
    if ATTACHMENT not in header.attachments:
        return "" if identity is None else f"the backup {MISSING}"
    if identity is not None:
        with _reported():
            trusted = fingerprints(IdentityFiles.within(identity).authorities.read_bytes())
            if fingerprint_in(header.attachments[ATTACHMENT]) in trusted:
                return ""
    return (
        "these routers do not use the certificate authority of the backup, so the sidecars and"
        " users of the saved cluster need new tokens. To keep their certificates valid, stop the"
        " routers and restore with --data-dir"
    )


@contextmanager
def _reported() -> Iterator[None]:
    try:
        yield
    except WrongPassphraseError as error:
        move = (
            "give the passphrase that the backup was taken with, in --passphrase-file or "
            f"{VARIABLE}"
        )
        raise CommandFailed(f"{error}; nothing was changed", ExitCode.REFUSED, move) from None
    except ValueError as error:
        raise CommandFailed(str(error), ExitCode.REFUSED) from None
