"""The self-diagnostics of a process."""

import time
from pathlib import Path

from conveyor_grpc.identity.authority import Authority, key_pem, new_key
from conveyor_grpc.identity.credentials import Credentials
from conveyor_grpc.identity.files import IdentityFiles, write_whole
from conveyor_grpc.identity.principals import Principal, Role
from conveyor_grpc.vitals import own_vitals
from conveyor_grpc.wire.sidecar_pb2 import Vitals

YEAR_S = 365 * 86_400


def test_what_a_process_does_not_have_is_left_out(tmp_path: Path) -> None:
    """A missing data directory is not an error."""
    assert own_vitals(tmp_path / "gone", None, {}) == Vitals()


def test_the_authority_that_counts_is_the_one_that_has_issued(tmp_path: Path) -> None:
    """During a rotation, two trusted CAs have the same name."""
    now = int(time.time())
    old, new = Authority.create(now - 9 * YEAR_S), Authority.create(now)
    for name, issuer, years in (("before", old, 1), ("after", new, 10)):
        files, key = IdentityFiles.within(tmp_path / name), new_key()
        write_whole(files.key, key_pem(key), private=True)
        write_whole(files.authorities, old.pem + new.pem)
        sidecar = Principal(Role.SIDECAR, "a", "shop")
        issued = issuer.issue(sidecar, key.public_key(), "conveyor", now, lifetime_s=600)
        write_whole(files.certificate, issued)
        vitals = own_vitals(tmp_path, Credentials(files, "conveyor"), {})
        assert (vitals.certificate.ends_s, vitals.authority.ends_s) == (
            now + 600,
            now + years * YEAR_S,
        )
        assert 0 < vitals.disk_free_bytes <= vitals.disk_bytes
