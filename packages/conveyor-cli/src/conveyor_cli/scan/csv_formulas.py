"""Keep spreadsheets from evaluating CSV cells as formulas.

Keys, payloads and error messages come from records, so anyone who can send a record controls them.
"""

import re

_FORMULA = re.compile(r"[\t\r\n]|\s*[=+\-@\uff1d\uff0b\uff0d\uff20]")
"""Some spreadsheets trim whitespace first, or accept the full-width signs."""
_NUMBER = re.compile(r"[+-]([0-9]+(\.[0-9]*)?|\.[0-9]+)([eE][+-]?[0-9]+)?")


def escape_formula(text: str) -> str:
    """Prefix a cell that could be a formula with an apostrophe; a signed number stays as it is."""
    return f"'{text}" if _FORMULA.match(text) and not _NUMBER.fullmatch(text) else text
