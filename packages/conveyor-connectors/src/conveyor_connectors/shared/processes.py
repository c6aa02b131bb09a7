"""What the host's workers and Singer taps share as child processes."""

from __future__ import annotations

import os
import site
from collections.abc import Mapping

from conveyor_connectors.policy import Policy

_KEPT = ("PATH", "LANG", "TZ", "TZDIR", "TMPDIR", "LD_LIBRARY_PATH", "CONVEYOR_NATIVE")
_KEPT_PREFIXES = ("LC_", "PYTHON", "SSL_CERT_")


def clean_environment(policy: Policy, environ: Mapping[str, str] = os.environ) -> dict[str, str]:
    """Return a worker's environment, in which drivers find no credentials or proxies.

    Drivers also look for credentials in the home directory, as in `.pgpass` and `.aws`.
    """
    kept = {k: v for k, v in environ.items() if k in _KEPT or k.startswith(_KEPT_PREFIXES)}
    kept["PYTHONUSERBASE"] = site.getuserbase()  # Its default depends on HOME.
    kept["PGPASSFILE"] = "/nonexistent/.pgpass"
    if policy.cloud_identity:
        return kept | {k: v for k, v in environ.items() if k == "HOME" or k.startswith("AWS_")}
    return kept | {"HOME": "/nonexistent", "AWS_EC2_METADATA_DISABLED": "true"}


def exit_text(code: int) -> str:
    """Describe how a process ended."""
    return f"was killed by signal {-code}" if code < 0 else f"exited with status {code}"
