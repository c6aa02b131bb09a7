"""Groups the dead letters of a stage that failed in the same way.

A broken service dead-letters every record, and an operator wants one line for all of them. A group
is therefore identified by a fingerprint of the stage, the kind and the reason. Reasons often
mention their record ("no price for order 4711"), so they are normalized first:

- Quoted text, in any kind of quotes, becomes `'…'`.
- Words that contain a digit (numbers, IDs, addresses, times, digests) become `#`.
- Runs of whitespace become one space, and only the first 200 characters count.

The fingerprint has 8 hexadecimal digits. It is the same on every sidecar, and in every release with
the same normalization.
"""

from __future__ import annotations

import re
from hashlib import blake2b

from conveyor_sidecar.dead_letters.dead_letter import DeadLetter

_QUOTED = re.compile(r"""'[^']*'|"[^"]*"|`[^`]*`|«[^»]*»|“[^”]*”""")
_NUMBERED = re.compile(r"[^\s,;()\[\]{}=…']*\d[^\s,;()\[\]{}=']*")
_BLANKS = re.compile(r"\s+")
_CHARACTERS_MAX = 200


def normalised(reason: str) -> str:
    """Return the reason without its record-specific parts."""
    text = _NUMBERED.sub("#", _QUOTED.sub("'…'", reason[: 8 * _CHARACTERS_MAX]))
    return _BLANKS.sub(" ", text).strip()[:_CHARACTERS_MAX]


def group_of(letter: DeadLetter) -> str:
    """Return the fingerprint of a dead letter's group."""
    text = "\0".join((letter.stage, letter.kind, normalised(letter.reason)))
    return blake2b(text.encode(), digest_size=4).hexdigest()
