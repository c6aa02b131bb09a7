"""The manifest of an `ObjectStoreDestination`: the objects of its latest commit, and all that is written.

It is one small JSON object, replaced by each commit. It does not grow with their number: it names
no objects of earlier ones, and has a few runs for each source partition (`written_runs`).
"""

from __future__ import annotations

import json
import re
import secrets
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from conveyor_sdk.destinations.deduplication.written_runs import Run
from conveyor_sdk.destinations.formats.row_formats import split_suffix

OWN = "_conveyor"
"""The folder of the manifest, and of staged objects. Spark, Hive and Athena leave it out."""
MANIFEST = f"{OWN}/manifest"
FORMAT = 1
_STAGED = re.compile(rf"{OWN}/([0-9]+)-[0-9a-f]+-[0-9]+\.staged")


class Manifest(NamedTuple):
    """One commit.

    Attributes:
        number: From 1 on; 0: there is none yet.
        tag: Random: two processes that try the same number have different objects.
        names: Of its objects, as the handler has given them.
        written: By stage, the records of this commit and of all before it; in order.
    """

    number: int
    tag: str
    names: Sequence[str]
    written: Mapping[str, Sequence[Run]]

    def following(self, names: Iterable[str], written: Mapping[str, Sequence[Run]]) -> Manifest:
        """Return the next one, with other runs for some stages."""
        tag = secrets.token_hex(8)
        return Manifest(self.number + 1, tag, list(names), {**self.written, **written})

    def moves(self) -> list[tuple[str, str]]:
        """Return for each object where it is staged, and where readers find it."""
        commit = f"{self.number:012}-{self.tag}"
        return [
            (f"{OWN}/{commit}-{place}.staged", f"{stem}-{commit}{suffix}")
            for place, (stem, suffix) in enumerate(map(split_suffix, self.names))
        ]

    def outdates(self, key: str) -> bool:
        """Whether an object was staged for a commit that can no longer come."""
        found = _STAGED.fullmatch(key)
        return found is not None and int(found[1]) <= self.number

    def encode(self) -> bytes:
        """Return it as it is stored."""
        written = {
            stage: [(f"{run.first:x}", f"{run.next:x}") for run in runs]
            for stage, runs in self.written.items()
        }
        return json.dumps({"format": FORMAT, **self._asdict(), "written": written}).encode()

    @staticmethod
    def decode(data: bytes) -> Manifest:
        """Return the one that was stored.

        Raises:
            ValueError: It is none, or one of a later release.
        """
        try:
            found = json.loads(data)
            if found["format"] != FORMAT:
                raise ValueError(f"it has the format {found['format']}, of a later release")
            written = {
                stage: [Run(int(first, 16), int(end, 16)) for first, end in runs]
                for stage, runs in found["written"].items()
            }
            return Manifest(int(found["number"]), found["tag"], found["names"], written)
        except (KeyError, TypeError, AttributeError) as error:
            raise ValueError(f"it is no manifest ({error!r})") from error


NO_COMMIT = Manifest(0, "", (), {})
