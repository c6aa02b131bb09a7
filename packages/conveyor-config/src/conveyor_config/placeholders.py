"""Environment variable substitution (`${NAME}`) in manifests.

`${NAME}` expands to a variable of the process that applies the manifest. `${NAME:-text}` expands to
`text` if the variable is unset or empty, and `$$` is a literal dollar sign. Any other dollar sign
is left as it is. Substitution applies only to values and runs after parsing, so a variable cannot
change the structure of the document.

`config`, `tls` and `token` may also contain secret references (`${env:NAME}`), which are left
unexpanded. The sidecar that calls the service resolves them, so the user who applies the manifest
does not need their values.

In YAML, braces start a mapping. To let `{name: ${NAME}}` work without quotes, `hide` replaces the
delimiters with private-use characters before parsing, and `fill` and `show` recognise those
characters.
"""

import re
from collections.abc import Mapping
from typing import Any

from conveyor_registry.model.secret_references import ENDLESS, Reference, join, split

OF_ENDPOINTS = (("spec", "tls"), ("spec", "token"))
"""The paths outside `config` that may contain secret references."""

_BEGIN, _END = "\ue000\ue001", "\ue002"  # Same lengths as `${` and `}`, to preserve column numbers.
_BRACES = str.maketrans("{}", "\ue003\ue004")
_BRACES_AGAIN = str.maketrans("\ue003\ue004", "{}")
_WRITTEN = re.compile(r"\$\$\{[^{}\n]*\}|\$\$|\$\{([^{}\n]*)\}")
_HIDDEN = re.compile(rf"\$\$|{_BEGIN}([^{_END}]*){_END}")
_CONTENT = re.compile(r"([A-Za-z_][A-Za-z0-9_]*)(?::-(.*))?", re.DOTALL)
_SECRET = re.compile(r"(env|file):(?!-)(.*)", re.DOTALL)
_ENDLESS = re.compile(r"\$\{(env|file):")
_NEEDS_DOLLAR = re.compile(r"\$(?=[${])")


class PlaceholderError(ValueError):
    """A placeholder cannot be expanded.

    Attributes:
        missing: The name of the unset variable, or an empty string if the cause is different.
    """

    def __init__(self, reason: str, missing: str = "") -> None:
        self.missing = missing
        super().__init__(reason)


def hide(text: str) -> str:
    """Replace placeholder delimiters with characters that have no meaning in YAML."""

    def hidden(match: re.Match[str]) -> str:
        if match[1] is None:
            return match[0].translate(_BRACES)
        return f"{_BEGIN}{match[1]}{_END}"

    return _WRITTEN.sub(hidden, text)


def show(text: str) -> str:
    """Restore the placeholder delimiters that `hide` replaced."""
    return text.replace(_BEGIN, "${").replace(_END, "}").translate(_BRACES_AGAIN)


def fill(value: str, environment: Mapping[str, str], *, is_config: bool = False) -> str:
    """Expand the placeholders in a value.

    Args:
        value: A value parsed from the output of `hide`.
        environment: The environment variables.
        is_config: Whether the value may contain secret references, which are left unexpanded.

    Raises:
        PlaceholderError: A variable is unset, or a placeholder is malformed.
    """
    parts: list[str | Reference] = []
    end = 0
    for found in (*_HIDDEN.finditer(value), None):
        text = value[end : found.start() if found else None].translate(_BRACES_AGAIN)
        if _BEGIN in text:
            raise PlaceholderError("quote a value that contains ${…} and any of , : { } [ ]")
        if is_config and _ENDLESS.search(text):
            raise PlaceholderError(ENDLESS)
        parts.append(text)
        if found is None:
            break
        end = found.end()
        secret = _SECRET.fullmatch(found[1] or "")
        if secret is None:
            parts.append("$" if found[1] is None else _text_of(found[1], environment))
        elif is_config:
            parts.append(Reference(secret[1], secret[2]))
        else:
            raise PlaceholderError(
                f"${{{found[1]}}}: secret references are allowed only in `config` and in the "
                "`tls` and `token` of a service"
            )
    return join(parts) if is_config else "".join(map(str, parts))


def _text_of(content: str, environment: Mapping[str, str]) -> str:
    """Return the expansion of the text between `${` and `}`."""
    parsed = _CONTENT.fullmatch(content)
    if parsed is None:
        raise PlaceholderError(
            f"${{{content}}} is not a valid variable reference; write $${{{content}}} for the "
            "literal text"
        )
    name, instead = parsed.groups()
    found = environment.get(name)
    if instead is not None:
        return found or instead
    if found is None:
        raise PlaceholderError(f"the variable {name} is not set", missing=name)
    return found


def literal(data: Any, *, is_config: bool = False, within: str = "") -> Any:
    """Escape dollar signs in plain data, so that it loads unchanged as a manifest.

    Args:
        data: A document or part of a document.
        is_config: Whether `data` may contain secret references.
        within: The key whose value `data` is.
    """
    if isinstance(data, str):
        return _literal_config(data) if is_config else _NEEDS_DOLLAR.sub("$$", data)
    if isinstance(data, dict):
        return {
            key: literal(
                value,
                is_config=is_config
                or (key == "config" and type(value) is dict)
                or (within, key) in OF_ENDPOINTS,
                within=key,
            )
            for key, value in data.items()
        }
    if isinstance(data, list):
        return [literal(value, is_config=is_config) for value in data]
    return data


def _literal_config(value: str) -> str:
    """Escape a `config` value, leaving its secret references intact."""
    parts = split(value)
    text = ""
    for index, part in enumerate(parts):
        if isinstance(part, Reference):
            text += str(part)
        elif index + 1 < len(parts):
            text += _NEEDS_DOLLAR.sub("$$", part + "$")[:-1]  # A reference follows: `${`.
        else:
            text += _NEEDS_DOLLAR.sub("$$", part)
    return text
