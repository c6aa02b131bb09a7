"""Checks a `path` against the host's policy, and returns its directory or bucket."""

from __future__ import annotations

from collections.abc import Sequence
from importlib.util import find_spec
from typing import TYPE_CHECKING

from conveyor_connectors.files.locations import Directory, Location
from conveyor_connectors.files.patterns import split_path
from conveyor_connectors.policy import Policy
from conveyor_connectors.shared.locations.s3 import S3Settings, is_s3
from conveyor_sdk.errors import DefinitionError

if TYPE_CHECKING:
    from conveyor_connectors.files.contents import Scratch


def check_access(path: str, policy: Policy) -> None:
    """Raise `Forbidden` or `DefinitionError` if the host may not or cannot read a path."""
    base = split_path(path)[0]
    if not is_s3(path):
        policy.readable(base)
        return
    policy.check_objects(base)
    if not (find_spec("obstore") and find_spec("botocore")):
        raise DefinitionError("an s3:// path needs the `s3` extra of conveyor-connectors")


def location_of(
    path: str, exclude: Sequence[str], s3: S3Settings, policy: Policy, scratch: Scratch
) -> Location:
    """Return the location of a path. It may resolve a host name."""
    if not is_s3(path):
        return Directory(path, exclude, policy)
    from conveyor_connectors.files.s3_location import Bucket  # noqa: PLC0415

    return Bucket(path, exclude, s3, policy, scratch)
