"""Secret references in `config`, such as `${env:PGPASSWORD}` and `${file:pg/password}`.

The cluster stores only the reference. The sidecar next to the service resolves it when it calls the
service, and keeps the surrounding text.

`$$` before `{env:` or `{file:` is a literal dollar sign, so `$${env:HOME}` yields the text
`${env:HOME}`. Any other dollar sign is also literal, and a malformed reference is treated as plain
text.

A reference cannot read the sidecar's own variables (`CONVEYOR_*`, and `OTEL_*`, which may hold a
collector's API key) or files outside its secrets directory.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from conveyor_registry.model.nested_config import flatten, path_of
from conveyor_registry.model.problem import Path, Problem

PATH_LENGTH_MAX = 512
ENDLESS = "unterminated secret reference; write ${env:NAME} or ${file:NAME}"
OWN_VARIABLES = ("CONVEYOR_", "OTEL_")
"""The prefixes of the variables that are private to the sidecar."""

_DOLLARS = re.compile(r"(\$+)(?=\{(?:env|file):)")
_REFERENCE = re.compile(r"\$\{(env|file):([^{}]*)\}")
_VARIABLE = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_FILE = re.compile(r"[A-Za-z0-9._][A-Za-z0-9._-]*(?:/[A-Za-z0-9._][A-Za-z0-9._-]*)*")
_DOLLARS_AT_END = re.compile(r"\$+$")


class Reference(NamedTuple):
    """A secret reference. `str()` returns it as it is written in a manifest."""

    kind: str
    """`env` or `file`."""
    name: str
    """The variable name, or a path relative to the sidecar's secrets directory."""

    def __str__(self) -> str:
        """Return the reference as it is written in a manifest."""
        return f"${{{self.kind}:{self.name}}}"


def may_refer(text: str) -> bool:
    """Return whether a value contains a reference, escaped or not."""
    return "${env:" in text or "${file:" in text


def split(text: str) -> list[str | Reference]:
    """Split a value into literal strings and references, in order."""
    return _split(text, [])


def join(parts: Iterable[str | Reference]) -> str:
    """Join strings and references into a value. This is the inverse of `split`."""
    joined: list[str | Reference] = []
    for part in parts:
        if joined and isinstance(part, str) and isinstance(joined[-1], str):
            joined[-1] += part
        else:
            joined.append(part)
    text = ""
    for index, part in enumerate(joined):
        if isinstance(part, Reference):
            text += str(part)
            continue
        piece = _DOLLARS.sub(r"\1\1", part)
        if index + 1 < len(joined):
            piece = _DOLLARS_AT_END.sub(lambda found: 2 * found[0], piece)
        text += piece
    return text


def check_config(config: Mapping[str, Any], path: Path) -> list[Problem]:
    """Return errors for malformed references and warnings for inline secrets.

    Args:
        config: The entries of a `config` mapping.
        path: The path of the mapping in its document.
    """
    problems: list[Problem] = []
    for key, value in flatten(config).items():
        refused: list[str] = []
        parts, where = _split(value, refused), (*path, *path_of(key))
        problems += (Problem.error(where, reason) for reason in refused)
        if len(parts) == 1 and isinstance(parts[0], str) and not refused and _tells(key, value):
            problems.append(Problem.warning(where, TOLD))
    return problems


def check_reference(text: str) -> str:
    """Return `text` if it consists of exactly one secret reference.

    Raises:
        ValueError: It does not. The message omits the text, which may be the secret itself.
    """
    refused: list[str] = []
    parts = _split(text, refused)
    if len(parts) != 1 or not isinstance(parts[0], Reference):
        raise ValueError(
            refused[0]
            if refused
            else "must be a secret reference; write ${env:NAME} or ${file:NAME}, and provide the "
            "secret to the sidecars of the namespace"
        )
    return text


TOLD = (
    "looks like a secret, and anyone who can read manifests can read it; write ${env:NAME} or "
    "${file:NAME}, and provide the secret to the service's sidecar"
)


def _split(text: str, refused: list[str]) -> list[str | Reference]:
    """Like `split`, but append the reason for each invalid reference to `refused`."""
    if not may_refer(text):
        return [text]
    parts: list[str | Reference] = []
    literal, end = "", 0
    for found in _DOLLARS.finditer(text):
        dollars = found.end() - found.start()
        literal += text[end : found.start()] + "$" * (dollars // 2)
        end = found.end()
        if dollars % 2 == 0:
            continue
        written = _REFERENCE.match(text, end - 1)
        reason = _reason(written)
        if written is None or reason:
            refused.append(reason)
            literal += "$"
            continue
        parts += [literal] if literal else []
        parts.append(Reference(written[1], written[2]))
        literal, end = "", written.end()
    literal += text[end:]
    return [*parts, literal] if literal or not parts else parts


def _reason(written: re.Match[str] | None) -> str:
    """Return why a reference is invalid, or an empty string if it is valid."""
    if written is None:
        return ENDLESS
    kind, name = written.groups()
    shown = f"${{{kind}:{name[:60]}}}"
    if kind == "env":
        if not _VARIABLE.fullmatch(name):
            return f"{shown} is not a valid variable reference; write ${shown} for the literal text"
        if name.upper().startswith(OWN_VARIABLES):
            return f"{shown} is private to the sidecar and cannot be passed to services"
    elif not _names_file(name):
        return (
            f"{shown} is not a valid path in the sidecar's secrets directory: use letters, "
            f"digits, '.', '_' and '-', with '/' between directories, or write ${shown} for the "
            "literal text"
        )
    return ""


def _names_file(name: str) -> bool:
    """Return whether `name` is a relative path that stays inside its base directory."""
    parts = name.split("/")
    return (
        len(name) <= PATH_LENGTH_MAX
        and _FILE.fullmatch(name) is not None
        and not any(part == "." or part.startswith("..") for part in parts)
    )


_SECRETS = ("password", "passwd", "passphrase", "secret", "token", "credentials", "apikey")
_SECRET_KEYS = {"api", "access", "private", "secret", "encryption", "signing"}
"""Words that mark a setting as a secret when they precede `key`."""
_WORDS = re.compile(r"[A-Z]?[a-z0-9]+|[A-Z]+(?![a-z])")
_PASSWORD_IN_ADDRESS = re.compile(r"://[^\s/:@]*:[^\s/@]+@")


def _tells(key: str, value: str) -> bool:
    """Return whether the key suggests a secret or the value is a URL with a password."""
    words = ["", *(word.lower() for word in _WORDS.findall(key))]
    by_key = words[-1].endswith(_SECRETS) or (words[-1] == "key" and words[-2] in _SECRET_KEYS)
    return (by_key and bool(value)) or _PASSWORD_IN_ADDRESS.search(value) is not None
