"""The catalog's data model and its conflict detection.

Several nodes create, change and drop objects concurrently, often without having seen each other's
changes. The catalog is therefore written as a sequence of changes, each based on the version of the
object that its writer saw. A change based on any other version than the current one is a conflict.
Dropped names leave tombstones, so a node that missed the drop does not recreate the object.

This module performs no I/O.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from conveyor_control.core.stored_format import NewerRelease

FORMAT = 1
DROPPED_MAX = 10_000


@dataclass(frozen=True, slots=True)
class CatalogManifestEntry:
    """A named definition. `ddl` is any text that creates the object, such as a statement.

    It is stored unencrypted, so it should reference secrets instead of containing them.
    """

    name: str
    ddl: str


@dataclass(slots=True)
class CatalogManifest:
    """All objects of a catalog, in creation order. Equality compares only the entries."""

    version: int = field(default=0, compare=False)
    """The number of changes so far. It is set by `load` and ignored by `save`."""
    updated_at_ms: int = field(default=0, compare=False)
    entries: list[CatalogManifestEntry] = field(default_factory=list)
    seen: Catalog | None = field(default=None, compare=False, repr=False)
    """The catalog that this manifest was loaded from. `save` writes only the differences."""

    @property
    def token(self) -> int:
        """The fencing token of the newest change, or 0 if it had none."""
        return 0 if self.seen is None else self.seen.token


class Wish(NamedTuple):
    """A requested change. A `ddl` of None drops the object; `seen` is the base version."""

    name: str
    ddl: str | None
    seen: int


class CatalogConflict(NamedTuple):
    """A change that was not applied, because the object changed since its writer saw it."""

    name: str
    wanted: str | None
    present: str | None
    version: int
    """The catalog version in which the object last changed."""


@dataclass(frozen=True, slots=True)
class Catalog:
    """The state of the catalog after all changes up to `version`."""

    version: int = 0
    updated_at_ms: int = 0
    ddl: Mapping[str, str] = field(default_factory=dict)
    """The definition of each object, in creation order."""
    changed: Mapping[str, int] = field(default_factory=dict)
    """The version of the last change to each name, including dropped names."""
    token: int = 0
    """The newest fencing token of any change. Older tokens are rejected."""

    def wishes(self, definitions: Mapping[str, str | None]) -> list[Wish]:
        """Turn definitions into requests based on this version. None drops a name."""
        return [Wish(name, ddl, self.changed.get(name, 0)) for name, ddl in definitions.items()]

    def differences(self, manifest: CatalogManifest) -> dict[str, str | None]:
        """Return the changes that turn this catalog into `manifest`."""
        wanted = {entry.name: entry.ddl for entry in manifest.entries}
        names = [*wanted, *(name for name in self.ddl if name not in wanted)]
        return {n: wanted.get(n) for n in names if wanted.get(n) != self.ddl.get(n)}

    def judge(self, wishes: Iterable[Wish]) -> tuple[dict[str, str | None], list[CatalogConflict]]:
        """Split requests into the changes to write and the conflicts."""
        changes: dict[str, str | None] = {}
        conflicts = []
        for name, ddl, seen in wishes:
            present, version = self.ddl.get(name), self.changed.get(name, 0)
            if ddl == present:
                continue
            if seen == version:
                changes[name] = ddl
            else:
                conflicts.append(CatalogConflict(name, ddl, present, version))
        return changes, conflicts

    def after(
        self, changes: Mapping[str, str | None], updated_at_ms: int, token: int = 0
    ) -> Catalog:
        """Return the next version. A changed object keeps its position in the order."""
        version = self.version + 1
        ddl = {**self.ddl, **{name: text for name, text in changes.items() if text is not None}}
        changed = {**self.changed, **dict.fromkeys(changes, version)}
        for name, text in changes.items():
            if text is None:
                ddl.pop(name, None)
        while len(changed) > len(ddl) + DROPPED_MAX:
            del changed[min(changed.keys() - ddl.keys(), key=lambda name: (changed[name], name))]
        return Catalog(version, updated_at_ms, ddl, changed, token)

    def updated(self, names: Iterable[str], newer: Catalog) -> Catalog:
        """Return this catalog with the given names updated from a newer one."""
        told = set(names)
        ddl = {name: text for name, text in self.ddl.items() if name not in told}
        ddl |= {name: text for name, text in newer.ddl.items() if name in told}
        changed = dict(self.changed) | {n: v for n, v in newer.changed.items() if n in told}
        return Catalog(newer.version, newer.updated_at_ms, ddl, changed, newer.token)

    def manifest(self) -> CatalogManifest:
        """Return the objects as a manifest."""
        entries = [CatalogManifestEntry(name, ddl) for name, ddl in self.ddl.items()]
        return CatalogManifest(self.version, self.updated_at_ms, entries, self)


class CatalogChange(NamedTuple):
    """One stored change, which periodically also includes the full resulting catalog."""

    changes: Mapping[str, str | None]
    updated_at_ms: int = 0
    whole: Catalog | None = None
    token: int = 0

    def to_json(self, writer: str) -> bytes:
        """Serialise the change. `writer` distinguishes equal changes of two writers."""
        fields = {
            "format": FORMAT,
            "updated_at_ms": self.updated_at_ms,
            "changes": self.changes,
            "token": self.token,
            "writer": writer,
        }
        if self.whole is not None:
            fields["catalog"] = {"ddl": self.whole.ddl, "changed": self.whole.changed}
        return json.dumps(fields, separators=(",", ":")).encode()

    @classmethod
    def from_json(cls, number: int, body: bytes) -> CatalogChange:
        """Parse the stored change with this number.

        Raises:
            NewerRelease: This release does not know the format.
            ValueError: The change is missing, damaged or foreign.
        """
        if not body:
            raise ValueError("it is missing")
        fields = json.loads(body)
        if not isinstance(fields, dict) or type(fields.get("format")) is not int:
            raise ValueError("it is not a catalog change")
        if fields["format"] > FORMAT:
            raise NewerRelease
        changes = _map(fields, "changes", str, type(None))
        updated_at_ms = fields.get("updated_at_ms")
        if type(updated_at_ms) is not int:
            raise ValueError("`updated_at_ms` is not a number")
        token = fields.get("token", 0)
        if type(token) is not int:
            raise ValueError("`token` is not a number")
        if "catalog" not in fields:
            return cls(changes, updated_at_ms, None, token)
        whole = _map(fields, "catalog", dict)
        ddl, changed = _map(whole, "ddl", str), _map(whole, "changed", int)
        if not ddl.keys() <= changed.keys():
            raise ValueError("`changed` does not list all objects")
        catalog = Catalog(number, updated_at_ms, ddl, changed, token)
        return cls(changes, updated_at_ms, catalog, token)


def _map(fields: Mapping[str, Any], name: str, *types: type) -> dict[str, Any]:
    value = fields.get(name)
    if not isinstance(value, dict) or not all(type(item) in types for item in value.values()):
        raise ValueError(f"`{name}` is damaged")
    return value
