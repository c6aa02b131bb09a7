"""The policy under which a project's connectors run on a developer's machine."""

from __future__ import annotations

from pathlib import Path

from conveyor_connectors.catalog import Catalog
from conveyor_connectors.host.policy_file import load_policy
from conveyor_connectors.policy import Policy

FILE_NAME = "policy.yaml"
DEFAULT = Policy(
    connectors=("*",),
    write=(".", "s3://"),
    connect=("*:*", "localhost:*"),
    listen=("localhost:*",),
)
"""Its paths, like those of a policy file, are relative to the project directory."""


def policy_file(project: Path, given: Path | None) -> Path | None:
    """Return the file that replaces the default policy, if there is one."""
    own = project / FILE_NAME
    return given or (own if own.is_symlink() or own.exists() else None)


def policy_in(file: Path | None, catalog: Catalog) -> Policy:
    """Return the policy in a file, or the default.

    Raises:
        ConfigError: The file is unreadable or invalid.
    """
    return DEFAULT if file is None else load_policy(file, {name for name, _ in catalog.names()})
