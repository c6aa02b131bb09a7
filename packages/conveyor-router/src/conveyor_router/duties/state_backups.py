"""Takes periodic backups of the cluster's state to `backup.url`.

Pipelines, assignments and positions thereby survive the loss of all router disks. The backups have
the format of `conveyor backup` and are restored with `conveyor restore`. They are asynchronous, so
a failing store only makes `conveyor_router_backup_age_seconds` grow.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Mapping

from conveyor_config import ConfigError
from conveyor_config.settings import BackupSection
from conveyor_control.backups.cluster_backups import ClusterBackups
from conveyor_grpc.identity.authority_backup import ATTACHMENT, AuthorityBackup, read_passphrase
from conveyor_raft.config import TlsConfig
from conveyor_raft.errors import NotLeader
from conveyor_raft.remote import RemoteNode
from conveyor_router.control_plane import ControlPlane
from conveyor_router.duties.save_retries import SaveRetries
from conveyor_router.identity.own_identity import OwnIdentity

_DESCRIPTION = "by the leader"

_log = logging.getLogger(__name__)


def backup_attachments(settings: BackupSection, own: OwnIdentity | None) -> dict[str, str]:
    """Return the encrypted CA for this router's backups, or warn that they lack it. Blocks.

    Raises:
        ConfigError: The passphrase cannot be read, or is too short.
    """
    if settings.url is None or own is None or own.authority is None:
        return {}
    try:
        if settings.passphrase_file is not None:
            passphrase = read_passphrase(settings.passphrase_file)
        elif settings.passphrase is not None:
            passphrase = settings.passphrase.get_secret_value()
        else:
            _log.warning(
                "backups do not include the certificate authority, without which all sidecars and"
                " users need new tokens after a restore; set backup.passphrase_file"
                " (CONVEYOR_BACKUP__PASSPHRASE_FILE), or keep a copy of the authority"
            )
            return {}
        trusted = own.credentials.newest().authorities_pem
        authority = AuthorityBackup(own.credentials.trust_domain, trusted, own.authority.key_pem)
        return {ATTACHMENT: authority.encrypt(passphrase)}
    except ValueError as error:
        raise ConfigError(f"backup.passphrase: {error}") from None


class StateBackups:
    """Takes a backup when the state has changed, at most once per interval.

    Args:
        plane: This router's control plane.
        backups: The backup store.
        pace: Returns the interval in seconds and the number of backups to keep. Called for each
            backup.
        tls: This router's credentials for the Raft port, in a secured cluster.
        attachments: Additional data for each backup, from `backup_attachments`.
    """

    def __init__(
        self,
        plane: ControlPlane,
        backups: ClusterBackups,
        *,
        pace: Callable[[], tuple[float, int]],
        tls: TlsConfig | None = None,
        attachments: Mapping[str, str] | None = None,
    ) -> None:
        self._plane = plane
        self._backups = backups
        self._pace = pace
        self._tls = tls
        self._attachments = attachments
        self._saves = SaveRetries(plane, "state backups", pause_max_s=pace()[0])

    async def run(self) -> None:
        """Take backups while this node is the leader."""
        saved: int | None = None
        try:
            while True:
                revision = self._plane.feed.revision.value
                if revision == saved or await self._saves.attempt(self._take()):
                    saved = revision
                    self._plane.backup_s = time.monotonic()
                    await asyncio.sleep(self._pace()[0])
                else:
                    await self._saves.pause()
        finally:
            self._plane.backup_s = None

    async def _take(self) -> None:
        member = self._plane.node.leader_member
        if member is None:
            raise NotLeader(term=self._plane.node.term)
        async with RemoteNode(member.raft_address, tls=self._tls) as node:
            await self._backups.take(node, _DESCRIPTION, self._attachments)
        await self._backups.archive.prune(self._pace()[1])
