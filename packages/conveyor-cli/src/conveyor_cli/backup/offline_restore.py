"""Create a router's data directory from a backup, including the certificate authority.

The router then starts with the restored state, so it never accepts a revoked certificate, as an
empty cluster with the same authority would until a backup was restored into it.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from conveyor_cli.backup.authority import MISSING, decrypted
from conveyor_cli.errors import CommandFailed, ExitCode
from conveyor_grpc.identity.authority_backup import AuthorityBackup
from conveyor_grpc.identity.files import IdentityFiles, write_whole
from conveyor_raft.backup.format import BackupState, read_backup
from conveyor_raft.cli.failures import failure_of
from conveyor_raft.cli.options import run
from conveyor_raft.core.types import Member, NodeId
from conveyor_raft.errors import RaftError
from conveyor_raft.offline.ownership import give, owner_of

_DEFAULT_TRUST_DOMAIN = "conveyor"


@dataclass(frozen=True, slots=True)
class NewRouter:
    """A router of the restored cluster. If `members` is empty, the saved voters are used."""

    data_dir: Path
    node_id: int
    members: Sequence[Member]
    cluster_word: str = ""
    """Gives the cluster a different ID from other restores of the same backup and members."""
    with_authority: bool = True

    def restore(self, file: Path, passphrase: str | None, *, check: bool) -> "Restored":
        """Verify the backup and then fill the empty data directory. With `check`, only verify."""
        from conveyor_raft.offline.recovery import check_free, seed  # noqa: PLC0415 - slow import

        try:
            backup = read_backup(file)
            router = replace(self, members=self._members(backup.header.state))
            check_free(self.data_dir)
            authority = decrypted(backup.header, passphrase) if self.with_authority else None
            if not check:
                run(seed(self.data_dir, backup, self.node_id, router.members, self.cluster_word))
                if authority is not None:
                    _write_authority(self.data_dir, authority)
        except RaftError as error:
            raise failure_of(error) from error
        return Restored(router, authority, check)

    def _members(self, state: BackupState) -> Sequence[Member]:
        from conveyor_raft.router import RouterStateMachine  # noqa: PLC0415 - slow import

        if state.machine != RouterStateMachine.machine_name:
            raise CommandFailed(
                f"this is a backup of the state machine {state.machine!r}, not of routers",
                ExitCode.REFUSED,
                "restore it with `conveyor raft restore`",
            )
        members = self.members or [
            Member(NodeId(one.node_id), one.raft_address, one.client_address)
            for one in state.members
            if one.part != "learner"
        ]
        if self.node_id not in {one.node_id for one in members}:
            raise CommandFailed(
                f"router {self.node_id} is not among the members {_described(members)}",
                ExitCode.REFUSED,
                "correct --node-id, or list all routers of the new cluster with --member",
            )
        return members


@dataclass(frozen=True, slots=True)
class Restored:
    """The result of an offline restore, or of its check."""

    router: NewRouter
    authority: AuthorityBackup | None
    checked: bool

    @property
    def warnings(self) -> list[str]:
        """What the operator must know before starting the router."""
        if not self.router.with_authority:
            return [
                "the certificate authority is not restored. Start secured routers with your copy of"
                " it as security.ca and security.ca_key"
            ]
        if self.authority is None:
            return [
                f"the backup {MISSING}. Start secured routers with security.ca and security.ca_key:"
                " that copy, or a new one from `conveyor authority`"
            ]
        if self.authority.trust_domain != _DEFAULT_TRUST_DOMAIN:
            return [f"start the router with security.trust_domain={self.authority.trust_domain}"]
        return []

    def summary(self) -> str:
        """Return the rest of a sentence that begins with the name of the backup."""
        router = self.router
        return (
            f"{'can be' if self.checked else 'is'} restored into {router.data_dir}"
            f"{'' if self.authority is None else ', with the certificate authority'}:"
            f" router {router.node_id} of {_described(router.members)}"
        )

    def data(self) -> dict[str, Any]:
        """Return the fields of JSON output."""
        return {
            "data_dir": str(self.router.data_dir),
            "node_id": self.router.node_id,
            "members": {str(one.node_id): one.raft_address for one in self.router.members},
            "authority": self.authority is not None,
            "warnings": self.warnings,
            "checked": self.checked,
        }


def _described(members: Sequence[Member]) -> str:
    return " ".join(f"{one.node_id}={one.raft_address}" for one in members)


def _write_authority(data_dir: Path, authority: AuthorityBackup) -> None:
    directory = data_dir / "identity"
    files = IdentityFiles.within(directory)
    assert files.authority_key is not None
    try:
        write_whole(files.authorities, authority.authorities_pem)
        write_whole(files.authority_key, authority.key_pem, private=True)
    except OSError as error:
        raise CommandFailed(
            f"cannot write the certificate authority to {directory}: {error.strerror}",
            ExitCode.REFUSED,
            f"empty {data_dir} and repeat the command",
        ) from error
    give([directory, files.authorities, files.authority_key], owner_of(data_dir))
