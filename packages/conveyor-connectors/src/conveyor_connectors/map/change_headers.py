"""Keeps the headers of a change record true when steps rename, convert or remove its fields."""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache

import msgspec

from conveyor_connectors.map.steps import Step
from conveyor_connectors.shared.change_records import (
    BEFORE,
    JSON_NULLS,
    OMITTED,
    SOURCE,
    format_names,
    parse_names,
    parse_source,
)


class ChangeHeaders:
    """Rewrites headers for one list of steps."""

    def __init__(self, steps: Sequence[Step]) -> None:
        self._steps = steps
        self._source = lru_cache(maxsize=1024)(self._source_after)

    def update(self, headers: dict[str, str]) -> None:
        """Change the headers in place, or raise `ValueError`."""
        headers.pop(BEFORE, None)  # It would reveal the fields that steps mask or drop.
        headers[SOURCE] = self._source(headers.get(SOURCE, ""))
        for header in headers.keys() & {OMITTED, JSON_NULLS}:
            names = map(self._name_after, parse_names(headers[header]))
            headers[header] = format_names(list(filter(None, names)))

    def _source_after(self, header: str) -> str:
        source = parse_source(header)
        kept = {
            name: after
            for name in (*source.native, *source.backfill)
            if (after := self._name_after(name, only_unchanged=True))
        }
        source = msgspec.structs.replace(
            source,
            key=tuple(self._name_after(name) or name for name in source.key),
            native={kept[name]: one for name, one in source.native.items() if name in kept},
            backfill={kept[name]: one for name, one in source.backfill.items() if name in kept},
        )
        return msgspec.json.encode(source).decode()

    def _name_after(self, name: str, *, only_unchanged: bool = False) -> str | None:
        for step in self._steps:
            selected = step.select and [path.partition(".")[0] for path in step.select]
            if name in (step.drop or ()) or (selected is not None and name not in selected):
                return None
            if only_unchanged and name in (*(step.assign or ()), *step.conversions, step.unnest):
                return None
            name = (step.rename or {}).get(name, name)
        return name
