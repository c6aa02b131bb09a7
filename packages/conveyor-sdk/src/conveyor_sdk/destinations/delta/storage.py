"""Where a Delta table is stored, and the options with which deltalake and obstore reach it."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any
from urllib.parse import unquote

from obstore.store import ObjectStore, S3Store, from_url

from conveyor_sdk.destinations.s3_access import S3Access, S3Url

_CLIENT_OPTIONS = frozenset(
    {"allow_http", "allow_invalid_certificates", "connect_timeout", "proxy_url", "timeout"}
)
_OF_DELTA = re.compile(
    r"aws_s3_locking_provider|.*unsafe_rename|(delta|.*dynamo).*|(max_retries|retry_timeout|backoff).*"
)
"""Options that only deltalake knows."""
_CREDENTIALS = re.compile(r".*(access_key|token|role_arn|skip_signature|container_|metadata_).*")
"""Options with which the caller chooses the credentials, in place of the AWS provider chain."""


class DeltaStorage:
    """A table's location. Connects to nothing yet.

    Raises:
        ValueError: The URL or the AWS configuration is invalid.
    """

    def __init__(self, location: str | Path, options: Mapping[str, str]) -> None:
        self._options = dict(options)
        self._access: S3Access | None = None
        if "://" not in str(location):
            Path(location).mkdir(parents=True, exist_ok=True)
            location = Path(location).absolute().as_uri()
        self.url = str(location)
        self._s3 = S3Url.parse(self.url) if self.url.startswith(("s3://", "s3a://")) else None
        if self._s3 is not None:
            self._configure_s3(self._s3)

    def options(self) -> dict[str, str]:
        """Return deltalake's `storage_options`. They change when the credentials are renewed.

        Raises:
            OSError: There are no credentials at present.
        """
        if self._access is None:
            return self._options
        current = self._access.credentials()
        keys = {
            "aws_access_key_id": current["access_key_id"],
            "aws_secret_access_key": current["secret_access_key"],
        }
        if token := current.get("token"):
            keys["aws_session_token"] = token
        return self._options | keys

    def objects(self) -> ObjectStore:
        """Return the store of the objects under the table's location."""
        config = {
            name.lower(): value
            for name, value in self._options.items()
            if not _OF_DELTA.fullmatch(name.lower())
        }
        client = {
            name: config.pop(key)
            for key in sorted(config)
            if (name := key.removeprefix("aws_").removeprefix("azure_")) in _CLIENT_OPTIONS
        }
        arguments: dict[str, Any] = {
            "config": config,
            "client_options": client,
            "credential_provider": self._access and self._access.credentials,
        }
        given = {name: one for name, one in arguments.items() if one}  # a directory accepts none
        if self._s3 is not None:  # `from_url` rejects the option aws_endpoint_url_s3
            return S3Store(self._s3.bucket, prefix=unquote(self._s3.prefix) or None, **given)
        return from_url(self.url, **given)

    def _configure_s3(self, url: S3Url) -> None:
        self.url = self.url.partition("?")[0]

        def take(*names: str) -> str | None:
            given = {key.lower().removeprefix("aws_"): key for key in self._options}
            found = [self._options.pop(given[name]) for name in names if name in given]
            return found[0] if found else None

        endpoint = take("endpoint_url_s3", "endpoint_url", "endpoint")
        region = take("region", "default_region")
        access = S3Access(url.endpoint or endpoint, url.region or region, take("profile"))
        if access.endpoint:
            self._options["aws_endpoint_url"] = access.endpoint
            self._options["aws_endpoint_url_s3"] = access.endpoint
        if access.region or access.endpoint:
            # Without a region, deltalake would ask the EC2 metadata service for one.
            self._options["aws_region"] = access.region or "us-east-1"
        if access.allows_http:
            self._options["aws_allow_http"] = take("allow_http") or "true"
        is_anonymous = os.getenv("AWS_SKIP_SIGNATURE", "").lower() in ("1", "true")
        if not is_anonymous and not any(_CREDENTIALS.match(key.lower()) for key in self._options):
            self._access = access
