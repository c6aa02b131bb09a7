"""Edit Kubernetes manifests while preserving their formatting.

The text is split at its `---` lines. An unchanged document is kept byte for byte. A changed
document keeps its comments, quotes, key order and indentation, as far as the YAML library allows.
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


class YamlTextError(Exception):
    """The text is not valid YAML. The message gives the position and the reason."""


def rewritten(text: str, name: str, change: Callable[[Any], bool]) -> str:
    """Return the text with `change` applied to each document.

    Args:
        text: Any number of YAML or JSON documents.
        name: The name of the input, for error messages.
        change: Modifies a parsed document in place, and returns whether it changed anything.

    Raises:
        YamlTextError: A document is not valid YAML.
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
            pass  # It may be a YAML flow mapping.
        else:
            return json.dumps(data, indent=2, ensure_ascii=False) + "\n" if change(data) else text
    yaml = _format_of(text)
    try:
        document = yaml.load(text)
    except MarkedYAMLError as error:
        at = line + (error.problem_mark.line if error.problem_mark else 0)
        template = re.search(r"^[^#\n]*\{\{", text, re.MULTILINE)
        hint = "; render Helm templates first, with `helm template`" if template else ""
        raise YamlTextError(f"{name}:{at}: {error.problem or 'invalid YAML'}{hint}") from None
    except YAMLError as error:
        raise YamlTextError(f"{name}:{line}: {error}") from None
    if not change(document):
        return text
    written = io.StringIO()
    yaml.dump(document, written)
    return written.getvalue()


def _format_of(text: str) -> YAML:
    """Return a YAML reader and writer that uses the text's indentation."""
    yaml = YAML()
    yaml.preserve_quotes = True
    yaml.width = 1_000_000
    yaml.brace_single_entry_mapping_in_flow_sequence = True
    mapping, items = _MAPPING.search(text), _LIST.search(text)
    step = len(mapping[2]) - len(mapping[1]) if mapping else 2
    offset = max(0, len(items[2]) - len(items[1])) if items else 0
    yaml.indent(mapping=max(2, step), sequence=offset + 2, offset=offset)
    return yaml
