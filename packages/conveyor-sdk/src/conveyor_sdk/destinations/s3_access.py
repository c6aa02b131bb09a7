"""The endpoint, region and credentials for an S3 URL, resolved by botocore as the AWS CLI does.

Every part of Conveyor that opens S3 uses this module. Secrets never appear in a URL or a message.
With an endpoint outside AWS, the EC2 metadata service is not asked for credentials.
"""

from __future__ import annotations

import logging
import os
import threading
from collections.abc import Callable
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, NamedTuple
from urllib.parse import parse_qsl, urlsplit

from botocore import exceptions  # type: ignore[import-untyped]
from obstore.store import S3Store

if TYPE_CHECKING:
    import botocore.session  # type: ignore[import-untyped]
    from obstore.store import ClientConfig, RetryConfig, S3Config, S3Credential

_AWS_DOMAINS = (".amazonaws.com", ".amazonaws.com.cn", ".api.aws")
_PROVIDER_CLIENTS = {"connect_timeout": 5, "read_timeout": 10, "retries": {"total_max_attempts": 2}}
"""For STS and SSO. With botocore's defaults an unreachable one would block a call for minutes."""
_REMEDY = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or select a profile with AWS_PROFILE"

if logging.getLogger("botocore").level == logging.NOTSET:
    logging.getLogger("botocore").setLevel(logging.INFO)  # its debug log contains credentials


class CredentialsUnavailableError(OSError):
    """No provider has credentials at present."""


class S3Url(NamedTuple):
    """The parts of `s3://BUCKET/PREFIX?endpoint=URL&region=NAME`."""

    bucket: str
    prefix: str
    endpoint: str | None
    region: str | None

    @classmethod
    def parse(cls, url: str) -> S3Url:
        """Split a URL, or raise `ValueError`."""
        parts = urlsplit(url)
        if not parts.netloc or "@" in parts.netloc:
            raise ValueError("invalid bucket URL; use s3://BUCKET/PREFIX, without credentials")
        options = dict(parse_qsl(parts.query, keep_blank_values=True))
        if unknown := options.keys() - {"endpoint", "region"}:
            raise ValueError(
                f"a bucket URL accepts the options endpoint and region, not {min(unknown)!r}"
            )
        endpoint, region = options.get("endpoint") or None, options.get("region") or None
        return cls(parts.netloc, parts.path.strip("/"), endpoint, region)


class S3Access:
    """The endpoint and credentials for one S3 server. Thread-safe, and connects lazily.

    Args:
        endpoint: Overrides the endpoint from the environment and the profile.
        region: Overrides the region from the environment and the profile.
        profile: Overrides `AWS_PROFILE` and keys in the environment.
        keys: Fixed credentials. No provider is asked for others.

    Raises:
        ValueError: The endpoint is invalid, or the AWS configuration cannot be read.
    """

    def __init__(
        self,
        endpoint: str | None = None,
        region: str | None = None,
        profile: str | None = None,
        *,
        keys: S3Credential | None = None,
    ) -> None:
        self._profile = profile
        self._keys = keys
        session = _new_session(profile)
        try:
            session.get_scoped_config()
            # botocore itself reads only AWS_DEFAULT_REGION.
            self.region: str | None = (
                region or os.getenv("AWS_REGION") or session.get_config_variable("region") or None
            )
            self.endpoint = endpoint or _configured_endpoint(session)
        except exceptions.BotoCoreError as error:
            raise ValueError(f"cannot read the AWS configuration: {error}") from error
        parts = urlsplit(self.endpoint or "https://s3.amazonaws.com")
        if parts.scheme not in {"http", "https"}:
            raise ValueError(
                f"the endpoint {self.endpoint!r} is not an http:// or https:// address"
            )
        self.allows_http = parts.scheme == "http"
        self._is_aws = (parts.hostname or "").endswith(_AWS_DOMAINS)
        self._lock = threading.Lock()
        self._credentials: Any = None

    def require_provider(self) -> None:
        """Raise `ValueError` if the endpoint is outside AWS and no credentials are configured.

        A provider that is configured but fails is left to the first request, which is retried.
        """
        if self._is_aws or self._keys is not None:
            return
        try:
            if self._provided() is None:
                raise ValueError(f"{self.endpoint} needs credentials: {_REMEDY}")
        except CredentialsUnavailableError as error:
            if isinstance(error.__cause__, exceptions.PartialCredentialsError):
                raise ValueError(f"{error}; {_REMEDY}") from error

    def credentials(self) -> S3Credential:
        """Return the current credentials. botocore renews temporary ones before they expire.

        Raises:
            CredentialsUnavailableError: There are none, or their provider failed.
        """
        if self._keys is not None:
            return self._keys
        provided = self._provided()
        if provided is None:
            raise CredentialsUnavailableError(f"no AWS credentials were found: {_REMEDY}")
        try:
            current = _from_provider(provided.get_frozen_credentials)
        except CredentialsUnavailableError:
            self._credentials = None  # start over, to see a new login or a corrected profile
            raise
        return {
            "access_key_id": current.access_key,
            "secret_access_key": current.secret_key,
            "token": current.token,
            # Only botocore knows the real expiry, so obstore must not cache temporary credentials.
            "expires_at": (datetime.now(UTC) if hasattr(provided, "refresh_needed") else None),
        }

    def config(self) -> S3Config:
        """Return the endpoint and the region as obstore and deltalake name them."""
        found: S3Config = {}
        if self.endpoint:
            # The second name keeps the environment variable from taking precedence.
            found = {"endpoint": self.endpoint, "aws_endpoint_url_s3": self.endpoint}
        if self.region:
            found["region"] = self.region
        return found

    def _provided(self) -> Any:
        with self._lock:
            found = self._credentials = self._credentials or _from_provider(self._search)
            return found

    def _search(self) -> Any:
        """Go through the provider chain, in a new session so that corrected files are read."""
        session = _new_session(self._profile)
        if self.region:
            session.set_config_variable("region", self.region)
        if not self._is_aws:
            session.get_component("credential_provider").remove("iam-role")
        return session.get_credentials()


def open_bucket(url: str, client_options: ClientConfig, retry_config: RetryConfig) -> S3Store:
    """Return the store for an S3 URL. Failing credentials make requests `UnauthenticatedError`.

    Raises:
        ValueError: The URL or the AWS configuration is invalid, or the endpoint lacks credentials.
    """
    parts = S3Url.parse(url)
    access = S3Access(parts.endpoint, parts.region)
    access.require_provider()
    return S3Store(
        parts.bucket,
        prefix=parts.prefix or None,
        config={**access.config(), "conditional_put": "etag"},
        client_options={**client_options, "allow_http": access.allows_http},
        retry_config=retry_config,
        credential_provider=access.credentials,
    )


def _new_session(profile: str | None) -> botocore.session.Session:
    # Importing these opens a socket, with which urllib3 tests for IPv6.
    from botocore import config, session  # noqa: PLC0415

    made = session.Session(profile=profile)
    made.set_default_client_config(config.Config(**_PROVIDER_CLIENTS))
    return made


def _from_provider(call: Callable[[], Any]) -> Any:
    try:
        return call()
    except Exception as error:  # providers also raise RuntimeError, OSError and JSON errors
        raise CredentialsUnavailableError(f"cannot get AWS credentials: {error}") from error


def _configured_endpoint(session: botocore.session.Session) -> str | None:
    """Look the endpoint up in the documented order; botocore's own lookup is private."""
    if session.get_config_variable("ignore_configured_endpoint_urls"):
        return None
    profile = session.get_scoped_config()
    services = session.full_config.get("services", {})
    if (name := profile.get("services")) and name not in services:
        raise ValueError(f"the AWS profile names the section [services {name}], which is missing")
    found = (
        *map(os.getenv, ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT")),
        services.get(name, {}).get("s3", {}).get("endpoint_url"),
        profile.get("endpoint_url"),
    )
    return next(filter(None, found), None)
