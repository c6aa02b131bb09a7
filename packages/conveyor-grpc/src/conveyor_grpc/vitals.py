"""Self-diagnostics for `conveyor doctor`: disk space, certificate validity and settings.

Vitals are reported on request, are never written to the Raft log, and contain no secrets.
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

if TYPE_CHECKING:  # Plaintext processes should not have to import `cryptography`.
    from cryptography import x509

    from conveyor_grpc.identity.credentials import Credentials
    from conveyor_raft.transport.certificates import PeerCertificate


def own_vitals(
    data_dir: Path | None, credentials: Credentials | None, settings: Mapping[str, str]
) -> Vitals:
    """Return this process's vitals, omitting any that are unavailable. Blocks on disk I/O."""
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
    """Return settings as strings, by keys such as `backup.keep`. Unset values are empty."""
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
    """Return the first CA to expire in a certificate's chain.

    Other trusted CAs are ignored, because both the old and the new one are trusted during a
    rotation.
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
