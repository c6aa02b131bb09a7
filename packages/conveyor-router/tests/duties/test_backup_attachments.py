"""A router's own backups include the authority if it has a passphrase, and warn otherwise."""

from __future__ import annotations

from pathlib import Path

import pytest

from conveyor_config import ConfigError, RouterSettings
from conveyor_config.settings import BackupSection
from conveyor_grpc.identity.authority_backup import ATTACHMENT, AuthorityBackup
from conveyor_router.duties.state_backups import backup_attachments
from conveyor_router.identity.live_tokens import LiveTokens
from conveyor_router.identity.own_identity import own_identity
from conveyor_router.reported_settings import reported_settings

PASSPHRASE = "correct horse battery"


@pytest.mark.long
@pytest.mark.asyncio
async def test_the_authority_is_attached_only_with_a_usable_passphrase(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    settings = RouterSettings(node_id=1, data_dir=tmp_path, listen_addr="10.0.0.1:50051")
    own = await own_identity(settings, LiveTokens(pods=False))
    assert backup_attachments(BackupSection(url="kept"), own) == {}
    assert "backups do not include the certificate authority" in caplog.text

    from_file = BackupSection(url="kept", passphrase_file=tmp_path / "passphrase")
    with pytest.raises(ConfigError, match="cannot read the passphrase file"):
        backup_attachments(from_file, own)
    with pytest.raises(ConfigError, match="at least 12"):
        backup_attachments(BackupSection(url="kept", passphrase="short"), own)
    (tmp_path / "passphrase").write_text(f"{PASSPHRASE}\n")
    saved = AuthorityBackup.decrypt(backup_attachments(from_file, own)[ATTACHMENT], PASSPHRASE)
    assert saved.key_pem == own.authority.key_pem


def test_the_passphrase_is_not_among_the_settings_that_a_router_reports() -> None:
    settings = RouterSettings(node_id=1, backup={"passphrase": PASSPHRASE})
    assert "passphrase" not in str(reported_settings(settings))
