"""Verifies the signature of a webhook request, over the bytes that were received."""

from __future__ import annotations

import base64
import hmac
from collections.abc import Mapping
from typing import Literal, Self

from pydantic import model_validator

from conveyor_connectors.connector import Settings
from conveyor_connectors.fields import DurationMs, Secret
from conveyor_connectors.shared.http.settings import HeaderName


class Signature(Settings):
    """How the sender signs its requests. All schemes use HMAC-SHA256."""

    secret: Secret
    """The secret that is shared with the sender."""
    scheme: Literal["hmac", "stripe", "standard-webhooks"] = "hmac"
    """`hmac` signs the body alone, in hex or base64, optionally after `sha256=`, as GitHub and
    Shopify do. The other schemes also sign a timestamp.
    """
    header: HeaderName = "X-Hub-Signature-256"
    """With `hmac`, the header that holds the signature."""
    tolerance_ms: DurationMs = 300_000
    """How far a signed timestamp may be from the current time."""

    @model_validator(mode="after")
    def _check_header(self) -> Self:
        if "header" in self.model_fields_set and self.scheme != "hmac":
            raise ValueError(f"header does not apply to the scheme {self.scheme}")
        return self

    def verifies(self, headers: Mapping[str, str], body: bytes, now: float) -> bool:
        """Return whether a request has a valid signature at the Unix time `now`."""
        key = self.secret.get_secret_value().strip().encode()
        try:
            if self.scheme == "hmac":
                given = [headers[self.header].removeprefix("sha256=")]
                return _matches(key, body, given)
            if self.scheme == "stripe":
                pairs = [
                    one.strip().split("=", 1) for one in headers["Stripe-Signature"].split(",")
                ]
                time = signed = dict(pairs)["t"]
            else:
                key = base64.b64decode(key.removeprefix(b"whsec_"))
                pairs = [one.split(",", 1) for one in headers["Webhook-Signature"].split()]
                time = headers["Webhook-Timestamp"]
                signed = f"{headers['Webhook-Id']}.{time}"
            given = [value for version, value in pairs if version == "v1"]
            is_recent = abs(now - int(time)) * 1000 <= self.tolerance_ms
            return is_recent and _matches(key, f"{signed}.".encode() + body, given)
        except (KeyError, ValueError, OverflowError):
            return False


def _matches(key: bytes, message: bytes, given: list[str]) -> bool:
    digest = hmac.digest(key, message, "sha256")
    return bool(key) and any(
        hmac.compare_digest(one.lower().encode(), digest.hex().encode())
        or hmac.compare_digest(one.encode(), base64.b64encode(digest))
        for one in given
    )
