"""Removes known secrets from messages.

A driver's error may repeat its connection string. A process that calls `hide_secrets` has those
values removed from every failure reason and stack trace that the SDK reports.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable
from urllib.parse import quote, unquote

MASK = "***"
HIDDEN_LENGTH_MIN = 4
"""Shorter values are not redacted, because they would match ordinary words."""

_URL_PASSWORD = re.compile(r"://[^\s/:@]*:(\S+)@")


def echoed_forms(value: str) -> set[str]:
    """Return the forms in which errors may echo a secret: plain, escaped, URL-encoded."""
    escaped = repr(value)[1:-1], json.dumps(value)[1:-1]
    texts = {value, *escaped, quote(value, safe=""), unquote(value)}
    return {text for text in texts if len(text) >= HIDDEN_LENGTH_MIN}


def url_passwords(text: str) -> list[str]:
    """Return the passwords of the URLs in a string."""
    return _URL_PASSWORD.findall(text)


def revealing_forms(secret: str) -> set[str]:
    """Return the echoed forms of a secret, of each of its lines, and of its URL's password."""
    parts = {secret, *map(str.strip, secret.splitlines()), *url_passwords(secret)}
    forms = {form for part in parts for form in echoed_forms(part)}
    return forms | {repr(part.encode())[2:-1] for part in parts & forms}


class Redactor:
    """Replaces secrets in all their `revealing_forms`."""

    def __init__(self, secrets: Iterable[str] = ()) -> None:
        forms = {form for secret in secrets for form in revealing_forms(secret)}
        self._forms = sorted(forms, key=lambda form: (-len(form), form))

    def __call__(self, text: str) -> str:
        """Return the string without the secrets."""
        for form in self._forms:
            text = text.replace(form, MASK)
        return text


_redactor = Redactor()


def hide_secrets(secrets: Iterable[str]) -> None:
    """Set the secrets that `redacted` removes in this process."""
    global _redactor  # noqa: PLW0603 - exceptions are converted far from any configuration
    _redactor = Redactor(secrets)


def redacted(text: str) -> str:
    """Return a string without this process's secrets. Call it before truncating the string."""
    return _redactor(text)
