"""Guess the cause of a YAML syntax error and explain how to fix it.

The parser reports only where it stopped and what it expected. The real cause is often invisible,
such as a tab or a non-breaking space pasted from a web page, or it is a value that needs quotes.
"""

import re
import unicodedata
from collections.abc import Sequence

UNICODE_BLANKS = "\u00a0\u1680" + "".join(map(chr, range(0x2000, 0x200B))) + "\u202f\u205f\u3000"
"""Characters that look like a space but are not whitespace in YAML."""
_LOOKS_BLANK = re.compile(f"[{UNICODE_BLANKS}]")
_GLUED = re.compile(r"\s*(?:- +)?[A-Za-z][\w-]*:(?![\s/]|$)")
_LINES_MAX = 100


def misread_key(key: str) -> str:
    """Return an error message if an unquoted key has a look-alike space, else `""`."""
    found = _LOOKS_BLANK.search(key)
    if not found or not (found.start() == 0 or key[found.start() - 1] == ":"):
        return ""
    return f"found {_named(found[0])}; replace it with a regular space"


def cause_of(reason: str, lines: Sequence[str], first: int, last: int) -> str:
    """Return the likely cause of a parser error, or an empty string if none is found.

    Args:
        reason: The parser's message.
        lines: The lines of the input.
        first: The 0-based line on which the construct being parsed began.
        last: The 0-based line on which the parser stopped.
    """
    for number in range(max(0, first - 1), min(last + 1, len(lines), first + _LINES_MAX)):
        line = lines[number]
        if found := _LOOKS_BLANK.search(line):
            place = f"line {number + 1}, column {found.start() + 1}"
            return f"found {_named(found[0])} at {place}: replace it with a regular space"
        if "\t" in line[: len(line) - len(line.lstrip())]:
            return "indent with spaces, not tabs"
        if _GLUED.match(line):
            return f"line {number + 1} needs a space after the colon"
    if "flow" in reason:
        return "a value with any of , : { } [ ] needs quotes here"
    if "mapping values are not allowed" in reason:
        return "a value that contains a colon followed by a space needs quotes"
    return ""


def _named(character: str) -> str:
    name = unicodedata.name(character, "blank").lower().replace("no-break", "non-breaking")
    return f"a {name} (U+{ord(character):04X})"
