"""What a process finds out about itself for `conveyor doctor`: disk, certificate, settings.

All of it is soft: it is told when somebody asks, and never enters the log. No secret is in it.
"""

from __future__ import annotations

import shutil
import time
from collections.abc import Iterable, Mapping
from functools import lru_cache
from operator import attrgetter
from pathlib import Path
from typing import TYPE_CHECKING

from conveyor_grpc.wire.sidecar_pb2 import Validity, Vitals

if TYPE_CHECKING:  # who speaks in the clear needs no cryptography
    from cryptography import x509

    from conveyor_grpc.identity.credentials import Credentials
    from conveyor_raft.transport.certificates import PeerCertificate


def own_vitals(
    data_dir: Path | None, credentials: Credentials | None, settings: Mapping[str, str]
) -> Vitals:
    """Return those of this process, without what it does not have or cannot find out.

    It looks at the disk, and so takes as long as that needs for an answer.
    """
    vitals = Vitals(settings=settings)
    if data_dir is not None:
        try:
            usage = shutil.disk_usage(data_dir)
        except OSError:
            pass
        else:
            vitals.disk_free_bytes, vitals.disk_bytes = usage.free, usage.total
    if credentials is not None:
        identity = credentials.newest()
        vitals.certificate.CopyFrom(_validity(identity.certificate.chain[0]))
        if (issuer := _ends_first(identity.certificate, identity.authorities)) is not None:
            vitals.authority.CopyFrom(_validity(issuer))
    return vitals


def setting_texts(settings: object, keys: Iterable[str]) -> dict[str, str]:
    """Return some settings by their keys, such as `backup.keep`; empty: it is not set."""
    return {key: _text(attrgetter(key)(settings)) for key in keys}


def _text(value: object) -> str:
    if isinstance(value, tuple):
        return ",".join(sorted(map(_text, value)))
    if isinstance(value, float):
        return f"{value:g}"
    if isinstance(value, bool):
        return str(value).lower()
    return "" if value is None else str(value)


@lru_cache(maxsize=1)
def _ends_first(
    certificate: PeerCertificate, authorities: tuple[x509.Certificate, ...]
) -> x509.Certificate | None:
    """Return the authority that ends first of those on which a certificate rests.

    Others that are believed do not count: while one replaces another, both are.
    """
    now = min(time.time(), certificate.expires_at - 1)
    roots = [one for one in authorities if not certificate.distrusted([one], now)]
    if not roots:
        return None
    end = attrgetter("not_valid_after_utc")
    return min((max(roots, key=end), *certificate.chain[1:]), key=end)


def _validity(certificate: x509.Certificate) -> Validity:
    return Validity(
        begins_s=int(certificate.not_valid_before_utc.timestamp()),
        ends_s=int(certificate.not_valid_after_utc.timestamp()),
    )
