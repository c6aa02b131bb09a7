"""The S3 settings that the `files` and `delta` connectors share.

Credentials come from the manifest's secret references. The machine's own credentials, including
those of a metadata service, are used only if the host's policy has `cloudIdentity: true`.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Annotated, Self
from urllib.parse import urlsplit

from pydantic import field_validator, model_validator

from conveyor_connectors.connector import Settings
from conveyor_connectors.fields import Flag, Mark, Secret
from conveyor_connectors.policy import Forbidden, Policy
from conveyor_sdk import Busy

if TYPE_CHECKING:
    from obstore.store import ClientConfig, RetryConfig, S3Config, S3Credential, S3Store

    from conveyor_sdk.destinations.s3_access import S3Access

SCHEME = "s3://"
_BUCKET = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*")


def is_s3(path: str) -> bool:
    """Return whether a path is an S3 URL."""
    return path.startswith(SCHEME)


def split_url(url: str) -> tuple[str, str]:
    """Return the bucket of an S3 URL, and the rest without slashes at its ends."""
    bucket, _, key = url.removeprefix(SCHEME).partition("/")
    return bucket, key.strip("/")


def checked_path(path: str) -> str:
    """Validate a `path` that is local or an S3 URL, for a pydantic `AfterValidator`."""
    if not path or "\0" in path:
        raise ValueError("expected a path, or s3://BUCKET/PREFIX")
    if not is_s3(path):
        if "://" in path:
            raise ValueError("only local paths and s3://BUCKET/PREFIX are supported")
    elif re.search(r"\?(endpoint|region)=", path):
        raise ValueError("set the endpoint and the region under `s3`, not in the URL")
    elif not _BUCKET.fullmatch(split_url(path)[0]):
        raise ValueError("expected s3://BUCKET/PREFIX, without credentials or a wildcard in BUCKET")
    return path


class S3Settings(Settings):
    """The server and credentials for an `s3://` path."""

    endpoint: Annotated[str | None, Mark.ADDRESS] = None
    """The URL of a server other than Amazon S3, such as `http://minio:9000`. The host's policy must
    list it in `connect`.
    """
    region: str = "us-east-1"
    """The bucket's region."""
    access_key_id: Secret | None = None
    """The ID of the access key. Without a key, the connector uses the machine's own credentials if
    the host's policy has `cloudIdentity: true`.
    """
    secret_access_key: Secret | None = None
    """The secret of the access key."""
    session_token: Annotated[Secret | None, Mark.ADVANCED] = None
    """The token of temporary credentials."""
    anonymous: Annotated[Flag, Mark.ADVANCED] = False
    """Whether to send requests without credentials, for a public bucket."""

    @field_validator("endpoint")
    @classmethod
    def _check_endpoint(cls, endpoint: str | None) -> str | None:
        if endpoint is not None and not re.fullmatch(
            r"https?://([\w.-]+|\[[0-9A-Fa-f:.]+\])(:\d{1,5})?(/[\w./-]*)?", endpoint, re.ASCII
        ):
            raise ValueError("expected a URL such as https://HOST:PORT, without credentials")
        if endpoint is not None and urlsplit(endpoint).port == 0:
            raise ValueError("the port cannot be 0")
        return endpoint and endpoint.rstrip("/")

    @field_validator("region")
    @classmethod
    def _check_region(cls, region: str) -> str:
        if not re.fullmatch(r"[A-Za-z0-9_-]+", region):
            raise ValueError("expected the name of a region, such as eu-central-1")
        return region

    @model_validator(mode="after")
    def _check_credentials(self) -> Self:
        has_key = self.access_key_id is not None
        if has_key != (self.secret_access_key is not None) or (self.session_token and not has_key):
            raise ValueError("set both accessKeyId and secretAccessKey")
        if self.anonymous and has_key:
            raise ValueError("anonymous excludes accessKeyId and secretAccessKey")
        return self

    @property
    def url(self) -> str:
        """The URL of the server."""
        domain = "amazonaws.com.cn" if self.region.startswith("cn-") else "amazonaws.com"
        return self.endpoint or f"https://s3.{self.region}.{domain}"

    def check(self, policy: Policy, url: str, *, write: bool = False) -> None:
        """Check the prefix, the endpoint and the kind of credentials. It resolves a host name.

        Raises:
            Forbidden: The policy does not allow one of them.
            Busy: The endpoint's name cannot be resolved.
        """
        policy.check_objects(url, write=write)
        if self.access_key_id is None and not (self.anonymous or policy.cloud_identity):
            raise Forbidden(
                f"{url} needs credentials; set s3.accessKeyId and s3.secretAccessKey, or ask the "
                "host's operator to allow the machine's own credentials with `cloudIdentity`"
            )
        if self.endpoint is not None:
            parts = urlsplit(self.endpoint)
            default_port = 443 if parts.scheme == "https" else 80
            policy.addresses(parts.hostname or "", parts.port or default_port)

    def access(self, policy: Policy, url: str, *, write: bool = False) -> S3Access:
        """Run `check`, and return the endpoint and credentials in the SDK's form. It blocks."""
        from conveyor_sdk.destinations.s3_access import S3Access  # noqa: PLC0415

        self.check(policy, url, write=write)
        key, secret, token = self.access_key_id, self.secret_access_key, self.session_token
        keys: S3Credential | None = None
        if key is not None and secret is not None:
            keys = {
                "access_key_id": key.get_secret_value(),
                "secret_access_key": secret.get_secret_value(),
                "token": token.get_secret_value() if token else None,
                "expires_at": None,
            }
        elif self.anonymous and write:
            raise Busy(f"cannot write to {url} with s3.anonymous; set an access key instead")
        try:
            return S3Access(self.url, self.region, keys=keys)
        except ValueError as error:
            raise Busy(f"cannot open {url}: {error}") from None

    def open_bucket(
        self,
        policy: Policy,
        url: str,
        client_options: ClientConfig,
        retry_config: RetryConfig,
        *,
        write: bool = False,
    ) -> S3Store:
        """Run `check`, and return a store for the whole bucket of `url`. It blocks."""
        from obstore.store import S3Store  # noqa: PLC0415

        access = self.access(policy, url, write=write)
        config: S3Config = {**access.config(), "conditional_put": "etag"}
        if self.anonymous:
            config["skip_signature"] = True
        return S3Store(
            split_url(url)[0],
            config=config,
            client_options={**client_options, "allow_http": access.allows_http},
            retry_config=retry_config,
            credential_provider=None if self.anonymous else access.credentials,
        )
