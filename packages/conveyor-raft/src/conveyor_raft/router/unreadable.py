"""Errors for commands, snapshots and results that this release cannot read.

Data from a newer release is never guessed at or skipped. The error gives the version and says what
to do.
"""

from __future__ import annotations

import json


class UnknownCommand(ValueError):  # noqa: N818 - named like `errors`
    """The data is not a command that this release supports. The applying node must stop."""


class SnapshotRefused(ValueError):  # noqa: N818 - named like `errors`
    """The data is not a snapshot of the routers' state, or comes from a newer release."""


class UnknownResult(ValueError):  # noqa: N818 - named like `errors`
    """The data is not the result of a router command, or has an unsupported format."""


def why_unknown(data: bytes, known_version: int, error: Exception) -> str:
    """Explain why data could not be decoded as a command."""
    try:
        envelope = json.loads(data)
        version, kind = envelope["version"], envelope["command"]["kind"]
    except (ValueError, KeyError, TypeError):
        return "not an envelope of a router command; the log was written by another application"
    if version != known_version:
        return (
            f"the command has version {version!r}, but this release supports {known_version}; "
            "upgrade this node"
        )
    return f"this release cannot read the command {kind!r}; upgrade this node: {error}"
