"""The settings that a router reports, so that `conveyor doctor` can compare the routers."""

from __future__ import annotations

import re

from conveyor_config import RouterSettings
from conveyor_grpc.vitals import setting_texts

_WHOLE_SECTIONS = ("cluster", "buffer", "grpc", "registry", "backup")
_KEYS = (
    "insecure",
    "security.kubernetes",
    "security.kubernetes_operators",
    "checkpoints.locations",
)
_CREDENTIALS = re.compile(r"(?<=//)[^/?]*@|\?.*", re.DOTALL)
"""The parts of a URL that may contain a password."""


def reported_settings(settings: RouterSettings) -> dict[str, str]:
    """Return the settings that should match on all routers, by key."""
    keys = [
        f"{section}.{field}"
        for section in _WHOLE_SECTIONS
        for field in type(getattr(settings, section)).model_fields
    ]
    told = setting_texts(settings, [*keys, *_KEYS])
    told["backup.url"] = _CREDENTIALS.sub("", told["backup.url"])
    for key in ("backup.passphrase", "backup.passphrase_file"):
        del told[key]
    return told
