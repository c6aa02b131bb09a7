"""Private keys are created private, fixed if they are not, or rejected with a remedy."""

from __future__ import annotations

import os
import time
from pathlib import Path

import pytest

from conveyor_grpc.identity.authority import Authority, key_pem, new_key
from conveyor_grpc.identity.credentials import Credentials, IdentityError
from conveyor_grpc.identity.files import IdentityFiles, keep_private, write_whole
from conveyor_grpc.identity.principals import Principal, Role

ANN = Principal(Role.OPERATOR, "ann")


def mode(path: Path) -> int:
    return path.stat().st_mode & 0o777


@pytest.fixture
def files(tmp_path: Path) -> IdentityFiles:
    """An identity in newly created directories."""
    made, key, authority = tmp_path / "new" / "identity", new_key(), Authority.create(time.time())
    files = IdentityFiles.within(made)
    write_whole(files.key, key_pem(key), private=True)
    write_whole(files.authorities, authority.pem)
    write_whole(files.certificate, authority.issue(ANN, key.public_key(), "conveyor", time.time()))
    return files


def test_keys_and_their_folders_are_made_for_their_owner(files: IdentityFiles) -> None:
    """This holds regardless of the umask, and for the parent directories too."""
    assert mode(files.key) == 0o600
    assert mode(files.key.parent) == 0o700
    assert mode(files.key.parent.parent) == 0o700


def test_a_loose_key_is_fixed_with_a_warning(
    files: IdentityFiles, caplog: pytest.LogCaptureFixture
) -> None:
    """Copying and Kubernetes volumes leave such permissions."""
    files.key.chmod(0o664)
    assert Credentials(files, "conveyor").principal == ANN
    assert mode(files.key) == 0o600
    assert [one.message for one in caplog.records] == [
        f"{files.key} was accessible to other users (mode 664); restricted it to its owner"
    ]


@pytest.mark.skipif(os.geteuid() != 0, reason="gives a file to another user")
def test_a_loose_key_of_another_user_is_refused(files: IdentityFiles) -> None:
    """Group access is allowed, because Secrets are mounted that way for non-root processes."""
    os.chown(files.key, 12_345, -1)
    files.key.chmod(0o644)
    with pytest.raises(IdentityError, match=rf"\(mode 644\); .* `chmod go= {files.key}`, "):
        Credentials(files, "conveyor")
    files.key.chmod(0o440)
    assert Credentials(files, "conveyor").principal == ANN
    assert mode(files.key) == 0o440


def test_what_is_not_there_is_no_danger(tmp_path: Path) -> None:
    """A missing file will be created with the right permissions."""
    assert keep_private(tmp_path / "none") == ""
