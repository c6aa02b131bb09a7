"""The settings that say where the `files` and `delta` sinks write."""

from __future__ import annotations

import os
from importlib.util import find_spec
from typing import Annotated

from pydantic import AfterValidator

from conveyor_connectors.connector import Finding, Settings
from conveyor_connectors.fields import Mark
from conveyor_connectors.policy import Policy
from conveyor_connectors.shared.locations.s3 import S3Settings, checked_path, is_s3
from conveyor_sdk import DefinitionError


class Location(Settings):
    """A directory or an S3 prefix."""

    path: Annotated[str, AfterValidator(checked_path), Mark.PATH]
    """A directory, which is created if needed, or `s3://BUCKET/PREFIX`."""
    s3: S3Settings = S3Settings()
    """The server and credentials for an `s3://` path."""

    def check_path(self, policy: Policy) -> None:
        """Check the path without connecting.

        Raises:
            Forbidden: The policy does not allow it.
            DefinitionError: It needs an extra that is not installed.
        """
        if not is_s3(self.path):
            policy.writable(self.path)
        elif find_spec("obstore") is None or find_spec("botocore") is None:
            raise DefinitionError("an s3:// path needs the extra 's3' of conveyor-connectors")
        else:
            policy.check_objects(self.path, write=True)

    def check_access(self, policy: Policy) -> Finding:
        """Test a directory's permissions, or read from the bucket."""
        from conveyor_connectors.shared.locations.stores import CheckedStore  # noqa: PLC0415

        self.check_path(policy)
        if is_s3(self.path):
            try:
                CheckedStore(self.path, self.s3, policy).keys("_conveyor/columns")
            except OSError as error:
                return Finding(
                    "bucket", "error", str(error), "check path and the settings under s3"
                )
            return Finding("bucket", "ok", "it can be listed; writing was not tested")
        path = policy.writable(self.path)
        existing = next(one for one in (path, *path.parents) if one.exists())
        if existing.is_dir() and os.access(existing, os.W_OK | os.X_OK):
            return Finding("directory", "ok", f"{existing} is writable")
        remedy = "correct path, or give the connector host's user write access"
        return Finding("directory", "error", f"{existing} is not a writable directory", remedy)
