"""Kubernetes manifests as texts: what is changed is written anew, everything else stays as it is.

A text is cut at its `---` lines. A document that nobody changes keeps each of its characters; one
that is changed keeps its comments, quotes, order and indentation, as far as a YAML library can.
"""

import io
import json
import re
from collections.abc import Callable
from typing import Any

from ruamel.yaml import YAML
from ruamel.yaml.error import MarkedYAMLError, YAMLError

_BETWEEN = re.compile(r"^(---(?:[ \t].*)?(?:\r?\n|\Z))", re.MULTILINE)
_LIST = re.compile(r"^( *)(?:- )?[^\s#-][^\n]*:[ \t]*\n(?:[ \t]*#.*\n)*( *)- ", re.MULTILINE)
_MAPPING = re.compile(r"^( *)[^\s#-][^\n]*:[ \t]*\n(?:[ \t]*#.*\n)*( +)[^\s#-]", re.MULTILINE)


class TextMistake(Exception):  # noqa: N818
    """A text is no YAML; the message says where and why."""


def rewritten(text: str, name: str, change: Callable[[Any], bool]) -> str:
    """Return the text with its documents changed.

    Args:
        text: any number of documents.
        name: how to call the text in errors.
        change: is given each document as data, changes it in place, and tells whether it did.

    Raises:
        TextMistake: a document is no YAML.
    """
    parts = _BETWEEN.split(text.removeprefix("\ufeff"))
    line = 1
    for index, part in enumerate(parts):
        if index % 2 == 0:
            parts[index] = _changed(part, name, line, change)
        line += part.count("\n")
    return "".join(parts)


def _changed(text: str, name: str, line: int, change: Callable[[Any], bool]) -> str:
    if text.lstrip().startswith("{"):
        try:
            data = json.loads(text)
        except ValueError:
            pass  # a mapping of YAML
        else:
            return json.dumps(data, indent=2, ensure_ascii=False) + "\n" if change(data) else text
    yaml = _format_of(text)
    try:
        document = yaml.load(text)
    except MarkedYAMLError as error:
        at = line + (error.problem_mark.line if error.problem_mark else 0)
        template = re.search(r"^[^#\n]*\{\{", text, re.MULTILINE)
        hint = "; a template of Helm is rendered first: helm template …" if template else ""
        raise TextMistake(f"{name}:{at}: {error.problem or 'no YAML'}{hint}") from None
    except YAMLError as error:
        raise TextMistake(f"{name}:{line}: {error}") from None
    if not change(document):
        return text
    written = io.StringIO()
    yaml.dump(document, written)
    return written.getvalue()


def _format_of(text: str) -> YAML:
    """Return a reader and writer with the indentation that the text has."""
    yaml = YAML()
    yaml.preserve_quotes = True
    yaml.width = 1_000_000
    yaml.brace_single_entry_mapping_in_flow_sequence = True
    mapping, items = _MAPPING.search(text), _LIST.search(text)
    step = len(mapping[2]) - len(mapping[1]) if mapping else 2
    offset = max(0, len(items[2]) - len(items[1])) if items else 0
    yaml.indent(mapping=max(2, step), sequence=offset + 2, offset=offset)
    return yaml
