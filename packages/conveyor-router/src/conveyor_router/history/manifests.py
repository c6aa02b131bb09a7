"""The recent versions of a pipeline's manifest, with inline secrets redacted.

Every pause, resume and checkpoint raises a pipeline's version. Such versions are not deploys, and
are not kept.
"""

from __future__ import annotations

import hashlib
import json
import re
import zlib
from collections.abc import Iterable
from typing import Any, NamedTuple

from conveyor_raft.router import PipelineRecord
from conveyor_registry import parsed_pipeline
from conveyor_registry.model.secret_references import Reference, join, split
from conveyor_registry.model.short_pause import LABEL
from conveyor_sdk.process.redaction import MASK

VERSIONS_MAX = 20
BYTES_MAX = 64 << 10
"""The limit on the compressed size of a pipeline's versions. The newest two are always kept."""

_SENSITIVE = (
    r"(?:pass(?:word|wd|phrase)|pwd|secret|token|credentials?|auth(?:orization)?|cookie"
    r"|sig(?:nature)?|salt|key[-_.]?pem|user\.info"
    r"|(?:api|access|account|private|secret|encryption|signing)[-_.]?key)"
)
_SECRET_KEY = re.compile(rf"{_SENSITIVE}$", re.IGNORECASE)
_SECRET_PARTS = (
    re.compile(r"(://(?:\$\{[^{}]*\}|(?!\$\{)[^\s/:@]){0,256}:)(\S{1,4096})(?=@)"),
    re.compile(rf"""({_SENSITIVE}(?: ?=(?!=)|":) ?)('[^']*'|"[^"]*"|[^\s&;]+)""", re.IGNORECASE),
    re.compile(r"(PRIVATE KEY-----)(.+)", re.DOTALL),
)


class Version(NamedTuple):
    """One version of a manifest; see `ManifestVersion` in history.proto."""

    version: int
    applied_ms: int
    fingerprint: bytes
    document: bytes

    @classmethod
    def of(cls, record: PipelineRecord) -> Version:
        """Return a pipeline's current version, without the keys that have their default."""
        data = parsed_pipeline(record.manifest).model_dump(
            mode="json", by_alias=True, exclude_none=True, exclude_defaults=True
        )
        data["spec"].pop("enabled", None)
        labels = data["metadata"].pop("labels", {})
        labels.pop(LABEL, None)
        if labels:
            data["metadata"]["labels"] = labels
        fingerprint = hashlib.sha256(json.dumps(data, sort_keys=True).encode()).digest()
        document = zlib.compress(json.dumps(redacted(data)).encode())
        return cls(record.version, record.updated_ms, fingerprint, document)

    def plain(self) -> Any:
        """Return the redacted manifest."""
        return json.loads(zlib.decompress(self.document))


def retained(versions: Iterable[Version]) -> list[Version]:
    """Return the newest versions that changed the manifest, oldest first."""
    kept: list[Version] = []
    # By time, because version numbers repeat after a cluster is restored from a backup.
    for one in sorted(versions, key=lambda one: (one.applied_ms, one.version)):
        if not kept or one.fingerprint != kept[-1].fingerprint:
            kept.append(one)
    del kept[:-VERSIONS_MAX]
    while kept[:-2] and sum(len(one.document) for one in kept) > BYTES_MAX:
        del kept[0]
    return kept


def redacted(value: Any, *, is_secret: bool = False) -> Any:
    """Mask everything that looks like a secret. References such as `${env:NAME}` remain.

    This errs on the side of masking, unlike the warning that `conveyor apply` prints.
    """
    if isinstance(value, dict):
        return {
            key: redacted(one, is_secret=is_secret or bool(_SECRET_KEY.search(key)))
            for key, one in value.items()
        }
    if isinstance(value, list):
        return [redacted(one, is_secret=is_secret) for one in value]
    if is_secret:
        return _masked(str(value))
    if isinstance(value, str):
        for pattern in _SECRET_PARTS:
            value = pattern.sub(lambda found: found[1] + _masked(found[2]), value)
    return value


def _masked(text: str) -> str:
    return join(part if isinstance(part, Reference) else MASK for part in split(text))
