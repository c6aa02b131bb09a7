"""The conversions that MySQL and MariaDB make without an error, even in strict mode."""

from __future__ import annotations

import re

LABEL = r"'(?:[^'\\]|''|\\[^'])*'"


def coerces(declared: str, native: str) -> bool:
    """Return whether a column of one type may alter values of a source's type, if that is known."""
    base, source = (re.split(r"[ (]", one)[0] for one in (declared, native))
    if not native or declared == native:
        return False
    if base in ("enum", "set"):  # An unknown label may be read as a number, or in another case.
        if "?" in declared:  # The catalog prints an emoji like this, so the labels are unknown.
            return False
        labels, needed = re.findall(LABEL, declared), re.findall(LABEL, native)
        kept = [one for one in labels if one in needed]
        return source != base or (kept != needed if base == "set" else len(kept) < len(needed))
    if base == "char":  # It removes trailing spaces.
        return source.endswith(("varchar", "text"))
    if base == "year":  # It reads 5 as 2005.
        return source != base
    return base == "binary" or (base in ("float", "double") and "," in declared)  # Pads or rounds.
