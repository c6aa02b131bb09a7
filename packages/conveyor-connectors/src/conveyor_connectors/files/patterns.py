"""`Pattern`, which decides the file names that a `path` selects."""

from __future__ import annotations

import re
from collections.abc import Sequence
from fnmatch import fnmatchcase

HIDDEN = (".", "_", "~$")
UNFINISHED = (".tmp", ".part", ".partial", ".filepart", ".crdownload")
_WILDCARD = re.compile(r"[*?\[]")


def split_path(path: str) -> tuple[str, list[str]]:
    """Return the part of a path before its first wildcard, and the remaining segments."""
    segments = path.split("/")
    first = next((n for n, one in enumerate(segments) if _WILDCARD.search(one)), len(segments))
    base = "/".join(segments[:first]) or ("/" if path.startswith("/") else ".")
    return base, [one for one in segments[first:] if one]


class Pattern:
    """Matches names that are relative to a directory, with `/` between their segments.

    Args:
        segments: Shell patterns. `**` matches any number of directories. None means all files.
        exclude: Shell patterns for a whole name or its last segment.
    """

    def __init__(self, segments: Sequence[str], exclude: Sequence[str] = ()) -> None:
        self._segments = [*segments] or ["**"]
        if self._segments[-1] == "**":
            self._segments.append("*")
        self._exclude = exclude

    def matches(self, name: str) -> bool:
        """Return whether a file is selected."""
        last = name.rpartition("/")[2]
        if last.endswith(UNFINISHED) and not self._segments[-1].endswith(UNFINISHED):
            return False
        if any(fnmatchcase(name, one) or fnmatchcase(last, one) for one in self._exclude):
            return False
        return len(self._segments) in self._reached(name)

    def may_contain(self, name: str) -> bool:
        """Return whether a directory may contain selected files."""
        return any(index < len(self._segments) for index in self._reached(name))

    def _reached(self, name: str) -> set[int]:
        """Return the indexes of the segments that can follow the name."""
        segments, reached = self._segments, self._past_stars({0})
        for part in name.split("/"):
            reached = self._past_stars(
                {
                    index + (segments[index] != "**")
                    for index in reached
                    if index < len(segments) and _fits(part, segments[index])
                }
            )
        return reached

    def _past_stars(self, reached: set[int]) -> set[int]:
        for index, segment in enumerate(self._segments):
            if segment == "**" and index in reached:
                reached.add(index + 1)
        return reached


def _fits(part: str, segment: str) -> bool:
    if part.startswith(HIDDEN) and not segment.startswith(HIDDEN):
        return False
    return fnmatchcase(part, segment)
