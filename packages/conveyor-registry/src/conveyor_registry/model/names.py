"""Name syntax, document keys, endpoints and "did you mean" suggestions.

Names are DNS labels (RFC 1123), so they are valid wherever they are used: in Kubernetes objects,
file names, metric labels and URLs.
"""

import difflib
import ipaddress
import re
from collections.abc import Iterable
from functools import lru_cache
from typing import NamedTuple

NAME_PATTERN = r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?"
NAME_LENGTH_MAX = 63
DEFAULT_NAMESPACE = "default"
CONNECTOR_PREFIX = "connector/"
"""Marks a connector type where a stage names its service. No name contains a slash."""

_NAME = re.compile(NAME_PATTERN)
ENDPOINT = re.compile(
    r"(\[[0-9A-Fa-f:.]{2,45}\]|[A-Za-z0-9]([A-Za-z0-9._-]{0,251}[A-Za-z0-9])?):([0-9]{1,5})"
)


class DocumentKey(NamedTuple):
    """The unique identifier of a document in a cluster."""

    kind: str
    namespace: str
    name: str

    def __str__(self) -> str:
        """Return `Kind namespace/name`, or `Namespace name` for a namespace."""
        if self.kind == "Namespace":
            return f"{self.kind} {self.name}"
        return f"{self.kind} {self.namespace}/{self.name}"

    @property
    def qualified_name(self) -> str:
        """The name `namespace/name`, which is unique per kind."""
        return f"{self.namespace}/{self.name}"


@lru_cache(maxsize=4_096)
def is_name(text: str) -> bool:
    """Return whether `text` is a valid name."""
    return _NAME.fullmatch(text) is not None


LIKENESS_MIN = 0.6
"""The minimum difflib ratio at which a name counts as a misspelling of another."""


def alike(text: str, other: str) -> bool:
    """Return whether `nearest` could match two words. Fast, with rare false positives."""
    return difflib.SequenceMatcher(None, _plain(text), _plain(other)).quick_ratio() >= LIKENESS_MIN


def nearest(text: str, known: Iterable[str], cutoff: float = LIKENESS_MIN) -> str | None:
    """Return the known word that the user most likely meant, or None if none is close.

    The comparison ignores case, `-` and `_`, so `maxSize`, `max_size` and `max-size` match each
    other. `cutoff` is the minimum difflib ratio, where 1 means equal.
    """
    plain = {_plain(word): word for word in sorted(known, reverse=True)}
    if not plain:
        return None
    found = difflib.get_close_matches(_plain(text), list(plain), n=1, cutoff=cutoff)
    return plain[found[0]] if found else None


def _plain(word: str) -> str:
    return word.lower().replace("_", "").replace("-", "")


def split_endpoint(text: str) -> tuple[str, int]:
    """Split `host:port` into host and port. An IPv6 host must be in brackets.

    Raises:
        ValueError: The text is not of that form, or the port is above 65535.
    """
    match = ENDPOINT.fullmatch(text)
    if match is None or int(match.group(3)) > 65_535:
        raise ValueError(f"{text[:80]!r} is not host:port")
    return match.group(1).strip("[]"), int(match.group(3))


def is_loopback(address: str) -> bool:
    """Return whether a `host:port` address is reachable only from this machine.

    Any host name other than `localhost` counts as remote, because its DNS record may change.

    Raises:
        ValueError: The address is not of the form `host:port`.
    """
    host = split_endpoint(address)[0]
    if host == "localhost":
        return True
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False
