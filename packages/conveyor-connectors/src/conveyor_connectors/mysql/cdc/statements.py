"""Classifies the statements in the binlog, which can change rows without logging them."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from enum import Enum, auto

_TOKEN = re.compile(
    r"""/\*M?!\d*|\*/|/\*.*?(?:\*/|$)|(?:--\s|\#)[^\n]*"""
    r"""|(`(?:[^`]|``)*+`|"(?:[^"\\]|\\.|"")*+"|'(?:[^'\\]|\\.|'')*+'|[\w$\x80-\uffff]+|\S)""",
    re.DOTALL,
)
_TOKEN_WITHOUT_ESCAPES = re.compile(_TOKEN.pattern.replace(r"\\]|\\.", "]"), re.DOTALL)
_ALTER = re.compile(r"ALTER (ONLINE )?(IGNORE )?TABLE (IF EXISTS )?")
_REPLACE = re.compile(r"TRUNCATE (TABLE )?|CREATE OR REPLACE TABLE ")
_DATABASE = re.compile(r"(DROP|CREATE OR REPLACE) (DATABASE|SCHEMA) (IF EXISTS )?")
_INSERT = re.compile(r"(INSERT|REPLACE) ((LOW_PRIORITY|HIGH_PRIORITY|DELAYED|IGNORE|INTO) )*")
_REMOVES = re.compile(
    r"^ALTER (ONLINE )?IGNORE | (DROP|TRUNCATE|EXCHANGE|CONVERT|DISCARD|IMPORT)"
    r" (PARTITION|TABLESPACE|TABLE) | RENAME (?!(COLUMN|INDEX|KEY) )"
)
_REWRITES = re.compile(
    r" (MODIFY|CHANGE|CONVERT|RENAME COLUMN) | DROP (?!(INDEX|KEY|FOREIGN|CONSTRAINT) ).* ADD "
)
_FILLS = re.compile(
    r" ADD .* (DEFAULT(?! NULL )|NOT NULL|AS|AUTO_INCREMENT|SERIAL|PRIMARY"
    r"|TIMESTAMP(?!( \( \d \))? NULL )) "  # Older servers give a TIMESTAMP an implicit default.
)
_CLAUSE = re.compile(
    r"(?<= )(ADD|DROP|MODIFY|CHANGE|RENAME(?= COLUMN )) (?=((?:COLUMN )?(?:IF (?:NOT )?EXISTS )?))"
    r"(?!(?:INDEX|KEY|UNIQUE|PRIMARY|FOREIGN|CONSTRAINT|CHECK|DEFAULT|PARTITION) )"
)


class Effect(Enum):
    """What a statement may have done to a table."""

    NONE = auto()
    SCHEMA = auto()
    """It has changed the definition, but no value."""
    VALUES = auto()
    """It has changed values, as a new column with a default does."""
    REMOVAL = auto()
    """It has removed or replaced rows."""
    UNLOGGED = auto()
    """It is a write in statement format."""


@dataclass(slots=True)
class AlteredColumns:
    """The columns that an `ALTER TABLE` names, in lower case. A rename removes one and adds one."""

    added: set[str] = field(default_factory=set)
    removed: set[str] = field(default_factory=set)
    modified: set[str] = field(default_factory=set)


class Statement:
    """A logged statement, with the default database of its session.

    Attributes:
        shape: The tokens in upper case, each followed by a space, with `?` for quoted ones.
    """

    def __init__(self, text: str, database: str, *, has_escapes: bool = True) -> None:
        pattern = _TOKEN if has_escapes else _TOKEN_WITHOUT_ESCAPES
        tokens = list(filter(None, pattern.findall(text)))
        words = ["?" if one[0] in "`\"'" else one.upper() for one in tokens]
        has_prefix = words[:2] == ["SET", "STATEMENT"] and "FOR" in words
        first = words.index("FOR") + 1 if has_prefix else 0
        self.shape = " ".join([*words[first:], ""])
        self._database = database
        self.tokens = [
            one[1:-1].replace(2 * one[0], one[0]) if one[0] in '`"' else one
            for one in tokens[first:]
        ]

    def effect(self, table: tuple[str, str]) -> Effect:
        """Return the effect on a table, given as its database and its name."""
        shape = self.shape
        if found := _DATABASE.match(shape):
            is_hit = self._name_after(found)[1] == table[0]
            return Effect.REMOVAL if is_hit else Effect.NONE
        if (found := _ALTER.match(shape)) and not _REMOVES.search(shape):
            effect = (
                Effect.VALUES if _REWRITES.search(shape) or _FILLS.search(shape) else Effect.SCHEMA
            )
        elif found or shape.startswith(("DROP TABLE", "RENAME TABLE")):
            effect, found = Effect.REMOVAL, None
        elif found := _REPLACE.match(shape):
            effect = Effect.REMOVAL
        elif (found := _INSERT.match(shape)) or shape.startswith(
            ("UPDATE ", "DELETE ", "LOAD ", "WITH ")
        ):
            effect = Effect.UNLOGGED
        else:
            return Effect.NONE
        names = [self._name_after(found)] if found else map(self._name, range(len(self.tokens)))
        return effect if table in names else Effect.NONE

    def cascade(self, event: str) -> str | None:
        """Return the first foreign key action that changes rows on `DELETE` or on `UPDATE`."""
        found = re.search(f" (ON {event} (CASCADE|SET NULL)) ", self.shape)
        return found[1] if found else None

    def columns(self) -> AlteredColumns:
        """Return the altered columns."""
        altered = AlteredColumns()
        for found in _CLAUSE.finditer(self.shape):
            verb, at = found[1], self.shape.count(" ", 0, found.end(2))
            name, second, third, *_ = *map(str.lower, self.tokens[at : at + 3]), "", "", ""
            if verb == "ADD":
                altered.added.update(self._listed(at) if name == "(" else [name])
            elif verb == "DROP":
                altered.removed.add(name)
            elif (new := {"MODIFY": name, "CHANGE": second, "RENAME": third}[verb]) == name:
                altered.modified.add(name)
            else:
                altered.removed.add(name)
                altered.added.add(new)
        return altered

    def redefines_key(self, key: Mapping[str, str]) -> bool:
        """Return whether the statement may change a key, given as the kind of each column."""
        if not _ALTER.match(self.shape):
            return False
        altered = self.columns()
        named = altered.added | altered.removed | altered.modified
        converts = " CONVERT TO " in self.shape and not {"text", "binary"}.isdisjoint(key.values())
        return converts or " PRIMARY KEY " in self.shape or any(one.lower() in named for one in key)

    def _listed(self, start: int) -> Iterator[str]:
        """Yield the first token of each item of a list in parentheses."""
        depth = 0
        for word, following in zip(
            self.shape.split(" ")[start:], self.tokens[start + 1 :], strict=False
        ):
            depth += (word == "(") - (word == ")")
            if not depth:
                return
            if depth == 1 and word in ("(", ","):
                yield following.lower()

    def _name_after(self, start: re.Match[str]) -> tuple[str, str]:
        return self._name(start[0].count(" "))

    def _name(self, at: int) -> tuple[str, str]:
        first, second, third, *_ = *self.tokens[at : at + 3], "", "", ""
        if self.tokens[at - 1 : at] == ["."]:
            return "", ""
        return (first, third) if second == "." else (self._database, first)
