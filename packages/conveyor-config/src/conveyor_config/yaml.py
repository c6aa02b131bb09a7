"""A parser for a small, size-limited subset of YAML.

Standard YAML 1.1 loaders are open to attacks (a few lines of aliases can expand to gigabytes) and
hide mistakes (`NO` becomes false, `12:30` becomes 750, and the last of two duplicate keys silently
wins). This module counts parser events before it builds values from them. It rejects anchors,
aliases, tags, merge keys and duplicate keys, and keeps every scalar as a string for the models to
convert explicitly. Only an empty value, `~` and `null` become None. JSON is a subset of the
accepted input.

The line of every key and list item is recorded, so that later validation errors can cite it.

Input can be UTF-8, with or without a byte-order mark, or UTF-16 with one. Any line ending is
accepted, as are concatenated files that each start with a byte-order mark.
"""

import codecs
import json
import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, TypeAlias

import yaml

from conveyor_config import placeholders
from conveyor_config.errors import YamlRefused
from conveyor_config.yaml_mistakes import UNICODE_BLANKS, cause_of, misread_key
from conveyor_registry.model.problem import Path as DataPath

BYTES_MAX = 256 << 10
NODES_MAX = 20_000
DEPTH_MAX = 32
DOCUMENTS_MAX = 1_000

Value: TypeAlias = "str | list[Value] | dict[str, Value] | None"

_Loader: type[Any] = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
_NOTHING = ("", "~", "null", "Null", "NULL")
_PAIR = re.compile(r"\\u[dD][89abAB][0-9a-fA-F]{2}\\u[dD][c-fC-F][0-9a-fA-F]{2}")


@dataclass(frozen=True, slots=True)
class YamlDocument:
    """The data of one YAML document, with the 1-based line of each key and list item."""

    file: str
    value: Value
    lines: Mapping[DataPath, int]

    def line_of(self, path: DataPath) -> int:
        """Return the line of a path, or of its closest ancestor that is in the file."""
        while path not in self.lines:
            path = path[:-1]
        return self.lines[path]

    def place_of(self, path: DataPath = ()) -> str:
        """Return the `file:line` of a path."""
        return f"{self.file}:{self.line_of(path)}"


def read_yaml(
    data: bytes, file: str = "<text>", *, environment: Mapping[str, str] | None = None
) -> list[YamlDocument]:
    """Parse all non-empty YAML documents in `data`.

    Args:
        data: The input, at most 256 KiB.
        file: The name of the input in error messages.
        environment: The variables for `${NAME}` in values. With None, nothing is substituted.

    Raises:
        YamlRefused: The input is invalid, exceeds a limit, uses an unsupported feature or
            references an unset variable. The error has the line and column.
    """
    if len(data) > BYTES_MAX:
        raise YamlRefused(file, 1, 1, f"the input is larger than {BYTES_MAX >> 10} KiB")
    return list(_Builder(_decoded(data, file), file, environment).documents())


def _decoded(data: bytes, file: str) -> str:
    """Decode a file and remove byte-order marks, including those of concatenated files."""
    wide = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    try:
        text = data.decode("utf-16" if wide else "utf-8-sig")
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        column = error.start - data.rfind(b"\n", 0, error.start)
        raise YamlRefused(file, line, column, "the input is not UTF-8; save it as UTF-8") from None
    text = text.replace("\n\ufeff", "\n")
    return _without_pairs(text) if _PAIR.search(text) else text


def _without_pairs(text: str) -> str:
    """Decode JSON's escaped surrogate pairs (used for emoji), which YAML does not support."""
    try:
        json.loads(text)
    except (ValueError, RecursionError):
        return text
    return _PAIR.sub(lambda pair: str(json.loads(f'"{pair[0]}"')), text)


class _Builder:
    """Builds values from parser events, nested at most `DEPTH_MAX` levels deep."""

    def __init__(self, text: str, file: str, environment: Mapping[str, str] | None) -> None:
        self._file = file
        self._text = text if environment is None else placeholders.hide(text)
        self._environment = environment
        self._unset: dict[str, Any] = {}
        self._nodes = 0
        self._lines: dict[DataPath, int] = {}
        self._events: Iterator[Any] = yaml.parse(self._text, Loader=_Loader)

    def _refuse(self, mark: Any, reason: str) -> YamlRefused:
        return YamlRefused(self._file, mark.line + 1, mark.column + 1, reason)

    def _event(self) -> Any:
        try:
            return next(self._events)
        except yaml.MarkedYAMLError as error:
            mark: Any = error.problem_mark or error.context_mark
            reason = " ".join(str(p) for p in (error.context, error.problem) if p)
            first = (error.context_mark or mark).line
            cause = cause_of(reason, self._text.splitlines(), first, mark.line)
            raise self._refuse(mark, f"{reason}; {cause}" if cause else reason) from None
        except yaml.reader.ReaderError:
            found = yaml.reader.Reader.NON_PRINTABLE.search(self._text)
            position = found.start() if found else 0
            line = self._text.count("\n", 0, position) + 1
            column = position - self._text.rfind("\n", 0, position)
            reason = f"the character {self._text[position : position + 1]!r} is not allowed"
            raise YamlRefused(self._file, line, column, reason) from None

    def documents(self) -> Iterator[YamlDocument]:
        count = 0
        while True:
            event = self._event()
            if isinstance(event, yaml.StreamEndEvent):
                self._refuse_unset()
                return
            if not isinstance(event, yaml.DocumentStartEvent):
                continue
            count += 1
            if count > DOCUMENTS_MAX:
                raise self._refuse(
                    event.start_mark,
                    f"more than {DOCUMENTS_MAX:,} documents; split them into smaller sets",
                )
            first = self._event()
            self._lines = {(): first.start_mark.line + 1}
            value = self._value(first, ())
            if value is not None:
                yield YamlDocument(self._file, value, self._lines)

    def _value(self, event: Any, path: DataPath) -> Value:
        self._guard(event, path)
        if isinstance(event, yaml.ScalarEvent):
            plain = event.implicit[0]
            text = event.value.strip(UNICODE_BLANKS) if plain else event.value
            return (
                None if plain and text in _NOTHING else self._filled(text, event.start_mark, path)
            )
        build: Callable[[DataPath], Value] = (
            self._mapping if isinstance(event, yaml.MappingStartEvent) else self._sequence
        )
        return build(path)

    def _filled(self, text: str, mark: Any, path: DataPath) -> str:
        """Expand the placeholders in a value, collecting unset variables for one error."""
        if self._environment is None:
            return text
        try:
            is_config = "config" in path[:-1] or path[:2] in placeholders.OF_ENDPOINTS
            return placeholders.fill(text, self._environment, is_config=is_config)
        except placeholders.PlaceholderError as error:
            if not error.missing:
                raise self._refuse(mark, str(error)) from None
            self._unset.setdefault(error.missing, mark)
            return ""

    def _refuse_unset(self) -> None:
        if not self._unset:
            return
        (name, mark), *others = self._unset.items()
        reason = (
            f"the variable {name} is not set; set it, or write $${{{name}}} for the literal text"
        )
        if others:
            lines = ", ".join(f"{other} (line {at.line + 1})" for other, at in others)
            reason += f"; also not set: {lines}"
        raise self._refuse(mark, reason)

    def _guard(self, event: Any, path: DataPath) -> None:
        mark = event.start_mark
        self._nodes += 1
        if self._nodes > NODES_MAX:
            raise self._refuse(mark, f"more than {NODES_MAX} values")
        if len(path) >= DEPTH_MAX and not isinstance(event, yaml.ScalarEvent):
            raise self._refuse(mark, f"nested deeper than {DEPTH_MAX}")
        if isinstance(event, yaml.AliasEvent):
            raise self._refuse(
                mark, f"aliases (*{event.anchor}) are not supported; repeat the value instead"
            )
        if event.anchor is not None:
            raise self._refuse(mark, f"anchors (&{event.anchor}) are not supported")
        if event.tag is not None:
            raise self._refuse(mark, f"tags ({event.tag}) are not supported")

    def _sequence(self, path: DataPath) -> Value:
        items: list[Value] = []
        while not isinstance(event := self._event(), yaml.SequenceEndEvent):
            here = (*path, len(items))
            self._lines[here] = event.start_mark.line + 1
            items.append(self._value(event, here))
        return items

    def _mapping(self, path: DataPath) -> Value:
        mapping: dict[str, Value] = {}
        while not isinstance(event := self._event(), yaml.MappingEndEvent):
            key = self._key(event, path)
            here = (*path, key)
            if key in mapping:
                first = self._lines[here]
                raise self._refuse(
                    event.start_mark, f"duplicate key {key[:80]!r}, first defined on line {first}"
                )
            self._lines[here] = event.start_mark.line + 1
            mapping[key] = self._value(self._event(), here)
        return mapping

    def _key(self, event: Any, path: DataPath) -> str:
        self._guard(event, path)
        if not isinstance(event, yaml.ScalarEvent):
            reason = "a key must be a string; a value that begins with '{' or '[' needs quotes"
            raise self._refuse(event.start_mark, reason)
        if event.value == "<<" and event.implicit[0]:
            raise self._refuse(event.start_mark, "merge keys (<<) are not supported")
        if event.value == "" and event.implicit[0]:
            raise self._refuse(event.start_mark, "a key is missing before ':'")
        if event.implicit[0] and (reason := misread_key(event.value)):
            raise self._refuse(event.start_mark, reason)
        return placeholders.show(event.value) if self._environment is not None else str(event.value)
