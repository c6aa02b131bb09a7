"""Finds the statements in PostgreSQL text that would end the transaction."""

from __future__ import annotations

import re
from collections.abc import Iterator

_LETTER = rb"A-Za-z_\x80-\xff"
_STANDARD_STRING = rb"'[^']*+'?"
# A string continues after a line break, and then keeps its backslash escapes.
_ESCAPE_STRING = (
    rb"'(?:[^'\\]++|\\.|''|'(?:[ \t\f\v]|--[^\n\r]*+)*+[\n\r](?:\s|--[^\n\r]*+)*+')*+'?"
)


def _tokens(string: bytes) -> re.Pattern[bytes]:
    return re.compile(
        rb"(?P<comment>--[^\n\r]*+)|(?P<block>/\*)|[eE]%b|%b" % (_ESCAPE_STRING, string)
        + rb'|"[^"]*+"?'
        + rb"|(?P<tag>\$(?:[%b][%b0-9]*+)?\$).*?(?:(?P=tag)|\Z)" % (_LETTER, _LETTER)
        + rb"|(?P<word>[%b][%b0-9$]*+)|\S" % (_LETTER, _LETTER),
        re.DOTALL,
    )


_TOKENS = {True: _tokens(_STANDARD_STRING), False: _tokens(_ESCAPE_STRING)}
_COMMENT_MARK = re.compile(rb"/\*|\*/")
_SUSPECT = re.compile(rb"\s*+(?:--|/\*|commit|end|rollback|abort|prepare)", re.IGNORECASE)
_ENDING = (b"COMMIT", b"END", b"ROLLBACK", b"ABORT")
_WORDS_NEEDED = 3


def may_end_transaction(text: bytes) -> bool:
    """Tell cheaply whether `ending_statement` can find anything."""
    return b";" in text or _SUSPECT.match(text) is not None


def ending_statement(text: bytes, *, standard_strings: bool = True) -> str | None:
    """Return the keyword of the first statement that ends a transaction, if there is one.

    Args:
        text: One or more statements.
        standard_strings: The server's `standard_conforming_strings`.
    """
    in_function_body = False
    for words, opens_body in _statements(text, _TOKENS[standard_strings]):
        if in_function_body:
            in_function_body = words[:1] != [b"END"]
        elif opens_body:
            in_function_body = True
        elif words[:2] == [b"PREPARE", b"TRANSACTION"] and words[2:] not in ([b"AS"], [b"("]):
            return "PREPARE TRANSACTION"
        elif words and words[0] in _ENDING and b"TO" not in words:
            return words[0].decode()
    return None


def _statements(text: bytes, tokens: re.Pattern[bytes]) -> Iterator[tuple[list[bytes], bool]]:
    """Yield the first tokens of each statement, and whether it ends in `BEGIN ATOMIC`."""
    words: list[bytes] = []
    previous, position = b"", 0
    while found := tokens.search(text, position):
        position = _comment_end(text, found.end()) if found["block"] else found.end()
        if found["block"] or found["comment"]:
            continue
        token = found["word"].upper() if found["word"] else text[found.start() : found.start() + 1]
        opens_body = (previous, token) == (b"BEGIN", b"ATOMIC") and words[:1] == [b"CREATE"]
        if token == b";" or opens_body:
            yield words, opens_body
            words = []
        elif len(words) < _WORDS_NEEDED:
            words.append(token)
        previous = token
    yield words, False


def _comment_end(text: bytes, position: int) -> int:
    """Return the end of the block comment that is open at `position`; comments nest."""
    depth = 1
    for mark in _COMMENT_MARK.finditer(text, position):
        depth += 1 if mark[0] == b"/*" else -1
        if not depth:
            return mark.end()
    return len(text)
