"""Key ranges.

Keys are strings, ordered by code point, which is also the order of their UTF-8 bytes. A range is
`start <= key < end`, and is unbounded if `end` is None.
"""

from __future__ import annotations

KEY_BYTES_MAX = 65_535
_SURROGATES = range(0xD800, 0xE000)
_LAST = 0x10FFFF


def prefix_end(prefix: str) -> str | None:
    """Return the exclusive end of the range of a prefix, or None if it is unbounded."""
    while prefix:
        following = ord(prefix[-1]) + 1
        prefix = prefix[:-1]
        if following in _SURROGATES:
            following = _SURROGATES.stop
        if following <= _LAST:
            return prefix + chr(following)
    return None


def within(key: str, start: str, end: str | None) -> bool:
    """Return whether the key is in the range."""
    return start <= key and (end is None or key < end)
