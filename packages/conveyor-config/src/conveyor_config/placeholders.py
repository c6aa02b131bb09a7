"""``${NAME}`` in manifests: texts from the environment of whoever applies them.

``${NAME}`` is the value of a variable, ``${NAME:-text}`` the text where it is not set or empty, and
``$$`` a dollar. Every other dollar stays. Only values are filled in, after the document has been
read, so that no value can change what the document says around it.

In `config`, `tls` and `token` there are references to secrets, too (``${env:NAME}``), which stay as
they are: the sidecar that calls the service knows their values, and whoever applies a manifest
needs not.

Braces mean a mapping to YAML. So that ``{name: ${NAME}}`` needs no quotes, the document is read
with characters in their place that nobody writes (``hide``); ``fill`` and ``show`` know them.
"""

import re
from collections.abc import Mapping
from typing import Any

from conveyor_registry.model.secret_references import ENDLESS, Reference, join, split

OF_ENDPOINTS = (("spec", "tls"), ("spec", "token"))
"""Where references stand besides a `config`."""

_BEGIN, _END = "\ue000\ue001", "\ue002"  # as long as `${` and `}`: columns stay right
_BRACES = str.maketrans("{}", "\ue003\ue004")
_BRACES_AGAIN = str.maketrans("\ue003\ue004", "{}")
_WRITTEN = re.compile(r"\$\$\{[^{}\n]*\}|\$\$|\$\{([^{}\n]*)\}")
_HIDDEN = re.compile(rf"\$\$|{_BEGIN}([^{_END}]*){_END}")
_CONTENT = re.compile(r"([A-Za-z_][A-Za-z0-9_]*)(?::-(.*))?", re.DOTALL)
_SECRET = re.compile(r"(env|file):(?!-)(.*)", re.DOTALL)
_ENDLESS = re.compile(r"\$\{(env|file):")
_NEEDS_DOLLAR = re.compile(r"\$(?=[${])")


class PlaceholderError(ValueError):
    """A placeholder that cannot be filled in.

    Attributes:
        missing: The variable that is not set; empty if that is not the cause.
    """

    def __init__(self, reason: str, missing: str = "") -> None:
        self.missing = missing
        super().__init__(reason)


def hide(text: str) -> str:
    """Return a YAML text in which placeholders are ordinary letters to YAML."""

    def hidden(match: re.Match[str]) -> str:
        if match[1] is None:
            return match[0].translate(_BRACES)
        return f"{_BEGIN}{match[1]}{_END}"

    return _WRITTEN.sub(hidden, text)


def show(text: str) -> str:
    """Return a text with its placeholders as they were written."""
    return text.replace(_BEGIN, "${").replace(_END, "}").translate(_BRACES_AGAIN)


def fill(value: str, environment: Mapping[str, str], *, is_config: bool = False) -> str:
    """Return a value of a hidden text with its placeholders filled in.

    Args:
        value: Of the hidden text.
        environment: The variables.
        is_config: It stands in a `config`, where references to secrets stay.

    Raises:
        PlaceholderError: a variable is not set, or the braces hold no name of one.
    """
    parts: list[str | Reference] = []
    end = 0
    for found in (*_HIDDEN.finditer(value), None):
        text = value[end : found.start() if found else None].translate(_BRACES_AGAIN)
        if _BEGIN in text:
            raise PlaceholderError("a text with ${…} and any of , : { } [ ] needs quotes")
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
                f"${{{found[1]}}}: secrets have their place in `config` alone, but for the `tls` "
                "and `token` of a service"
            )
    return join(parts) if is_config else "".join(map(str, parts))


def _text_of(content: str, environment: Mapping[str, str]) -> str:
    """What the content of braces stands for."""
    parsed = _CONTENT.fullmatch(content)
    if parsed is None:
        raise PlaceholderError(
            f"${{{content}}} names no variable; write $${{{content}}} for the text itself"
        )
    name, instead = parsed.groups()
    found = environment.get(name)
    if instead is not None:
        return found or instead
    if found is None:
        raise PlaceholderError(f"the variable {name} is not set", missing=name)
    return found


def literal(data: Any, *, is_config: bool = False, within: str = "") -> Any:
    """Return plain data so that a manifest with them means the same: dollars are doubled.

    Args:
        data: A document, or a part of one.
        is_config: References to secrets stand in it.
        within: The key that it stands at.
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
        return [literal(value) for value in data]
    return data


def _literal_config(value: str) -> str:
    """A text of a `config`, whose references are written as they are."""
    parts = split(value)
    text = ""
    for index, part in enumerate(parts):
        if isinstance(part, Reference):
            text += str(part)
        elif index + 1 < len(parts):
            text += _NEEDS_DOLLAR.sub("$$", part + "$")[:-1]  # a reference begins with a dollar
        else:
            text += _NEEDS_DOLLAR.sub("$$", part)
    return text
