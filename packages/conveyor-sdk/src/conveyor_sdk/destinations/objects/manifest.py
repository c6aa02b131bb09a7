"""The manifest of an `ObjectStoreDestination`: its latest commit and deduplication records.

The manifest is one small JSON object that each commit replaces. It does not grow with the number of
commits, because it lists only the latest commit's objects and a few runs for each source partition
(`written_runs.py`).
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
"""The directory of the manifest and staged objects. Spark, Hive and Athena ignore it."""
MANIFEST = f"{OWN}/manifest"
FORMAT = 1
_STAGED = re.compile(rf"{OWN}/([0-9]+)-[0-9a-f]+-[0-9]+\.staged")


class Manifest(NamedTuple):
    """The description of one commit.

    Attributes:
        number: The commit number, starting at 1. 0 means that there is no commit yet.
        tag: A random string, so that two attempts at the same number use different objects.
        names: The object names, as the handler gave them.
        written: By stage, the sorted runs of the records in this and all earlier commits.
    """

    number: int
    tag: str
    names: Sequence[str]
    written: Mapping[str, Sequence[Run]]

    def following(self, names: Iterable[str], written: Mapping[str, Sequence[Run]]) -> Manifest:
        """Return the next manifest, with updated runs for the stages in `written`."""
        tag = secrets.token_hex(8)
        return Manifest(self.number + 1, tag, list(names), {**self.written, **written})

    def moves(self) -> list[tuple[str, str]]:
        """Return the staged key and the final key of each object."""
        commit = f"{self.number:012}-{self.tag}"
        return [
            (f"{OWN}/{commit}-{place}.staged", f"{stem}-{commit}{suffix}")
            for place, (stem, suffix) in enumerate(map(split_suffix, self.names))
        ]

    def outdates(self, key: str) -> bool:
        """Return whether `key` was staged for a commit number that is already taken."""
        found = _STAGED.fullmatch(key)
        return found is not None and int(found[1]) <= self.number

    def encode(self) -> bytes:
        """Serialize the manifest."""
        written = {
            stage: [(f"{run.first:x}", f"{run.next:x}") for run in runs]
            for stage, runs in self.written.items()
        }
        return json.dumps({"format": FORMAT, **self._asdict(), "written": written}).encode()

    @staticmethod
    def decode(data: bytes) -> Manifest:
        """Parse a stored manifest.

        Raises:
            ValueError: The data is not a manifest, or was written by a later release.
        """
        try:
            found = json.loads(data)
            if found["format"] != FORMAT:
                raise ValueError(f"it has the format {found['format']}, from a later release")
            written = {
                stage: [Run(int(first, 16), int(end, 16)) for first, end in runs]
                for stage, runs in found["written"].items()
            }
            return Manifest(int(found["number"]), found["tag"], found["names"], written)
        except (KeyError, TypeError, AttributeError) as error:
            raise ValueError(f"it is not a manifest ({error!r})") from error


NO_COMMIT = Manifest(0, "", (), {})
