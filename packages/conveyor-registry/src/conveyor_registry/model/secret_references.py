"""References to secrets in `config`: ``${env:PGPASSWORD}`` and ``${file:pg/password}``.

The cluster keeps the reference. Its value is known to the sidecar beside the service alone, which
puts it in place when it calls the service; the text around it stays.

``$$`` before ``{env:`` or ``{file:`` is a dollar, so ``$${env:HOME}`` is the text ``${env:HOME}``.
Every other dollar is one, too: what no sidecar could fill in is a text like any other.

What belongs to the sidecar itself cannot be referred to: its variables (``CONVEYOR_*``, and
``OTEL_*``, which may hold the key of a collector), and files outside of its folder for secrets.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from conveyor_registry.model.problem import Path, Problem

PATH_LENGTH_MAX = 512
ENDLESS = "a reference to a secret has no end; write ${env:NAME} or ${file:NAME}"
OWN_VARIABLES = ("CONVEYOR_", "OTEL_")
"""How the names of variables begin that are the sidecar's own."""

_DOLLARS = re.compile(r"(\$+)(?=\{(?:env|file):)")
_REFERENCE = re.compile(r"\$\{(env|file):([^{}]*)\}")
_VARIABLE = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_FILE = re.compile(r"[A-Za-z0-9._][A-Za-z0-9._-]*(?:/[A-Za-z0-9._][A-Za-z0-9._-]*)*")
_DOLLARS_AT_END = re.compile(r"\$+$")


class Reference(NamedTuple):
    """A reference; as a text it is what stands in the manifest."""

    kind: str
    """`env` or `file`."""
    name: str
    """The variable, or the path below the sidecar's folder for secrets."""

    def __str__(self) -> str:
        """As it is written."""
        return f"${{{self.kind}:{self.name}}}"


def may_refer(text: str) -> bool:
    """Whether a value has references, or what would be one without a dollar more."""
    return "${env:" in text or "${file:" in text


def split(text: str) -> list[str | Reference]:
    """Return the texts and references that a value consists of, in their order."""
    return _split(text, [])


def join(parts: Iterable[str | Reference]) -> str:
    """Return the value that consists of these parts; the inverse of :func:`split`."""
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


def check_config(config: Mapping[str, str], path: Path) -> list[Problem]:
    """Return what is wrong with the references of a `config`, and which secrets it tells.

    Args:
        config: The texts by name.
        path: Where they stand in their document.
    """
    problems: list[Problem] = []
    for key, value in config.items():
        refused: list[str] = []
        parts = _split(value, refused)
        problems += (Problem.error((*path, key), reason) for reason in refused)
        if len(parts) == 1 and isinstance(parts[0], str) and not refused and _tells(key, value):
            problems.append(Problem.warning((*path, key), TOLD))
    return problems


def check_reference(text: str) -> str:
    """Return a text that is one reference and nothing else.

    Raises:
        ValueError: it is none; the text is not repeated, for it may be the secret itself.
    """
    refused: list[str] = []
    parts = _split(text, refused)
    if len(parts) != 1 or not isinstance(parts[0], Reference):
        raise ValueError(
            refused[0]
            if refused
            else "write ${env:NAME} or ${file:NAME}, and let the sidecars of the namespace have it"
        )
    return text


TOLD = (
    "looks like a secret, and whoever may read manifests can read it; write ${env:NAME} or "
    "${file:NAME}, and let the service's sidecar have it"
)


def _split(text: str, refused: list[str]) -> list[str | Reference]:
    """As :func:`split`; note why references are none."""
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
    """Why what was written is no reference; empty if it is one."""
    if written is None:
        return ENDLESS
    kind, name = written.groups()
    shown = f"${{{kind}:{name[:60]}}}"
    if kind == "env":
        if not _VARIABLE.fullmatch(name):
            return f"{shown} names no variable; write ${shown} for the text itself"
        if name.upper().startswith(OWN_VARIABLES):
            return f"{shown} is a variable of the sidecar itself, which services are not given"
    elif not _names_file(name):
        return (
            f"{shown} names no file in the sidecar's folder for secrets: letters, digits, '.', '_' "
            f"and '-', with '/' between folders; write ${shown} for the text itself"
        )
    return ""


def _names_file(name: str) -> bool:
    """Whether a text is a path that stays below the folder it begins in."""
    parts = name.split("/")
    return (
        len(name) <= PATH_LENGTH_MAX
        and _FILE.fullmatch(name) is not None
        and not any(part == "." or part.startswith("..") for part in parts)
    )


_SECRETS = ("password", "passwd", "passphrase", "secret", "token", "credentials", "apikey")
_SECRET_KEYS = {"api", "access", "private", "secret", "encryption", "signing"}
"""What stands before `key` where that is a secret."""
_WORDS = re.compile(r"[A-Z]?[a-z0-9]+|[A-Z]+(?![a-z])")
_PASSWORD_IN_ADDRESS = re.compile(r"://[^\s/:@]*:[^\s/@]+@")


def _tells(key: str, value: str) -> bool:
    """Whether a value is a secret, by its key or by being an address with a password."""
    words = ["", *(word.lower() for word in _WORDS.findall(key))]
    by_key = words[-1].endswith(_SECRETS) or (words[-1] == "key" and words[-2] in _SECRET_KEYS)
    return (by_key and bool(value)) or _PASSWORD_IN_ADDRESS.search(value) is not None
