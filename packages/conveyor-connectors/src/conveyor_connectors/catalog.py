"""Finds the installed connectors, in the entry-point group `conveyor.connectors`.

An entry is named `TYPE.KIND`, such as `files.source`, and refers to a subclass of `Connector`.
Manifests never name a module. A connector is imported when it is first requested, and one that
cannot be imported disables only itself.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from importlib import metadata

from conveyor_connectors.connector import API_VERSION, Connector

GROUP = "conveyor.connectors"


class ConnectorUnavailableError(LookupError):
    """A connector is not installed or cannot be loaded. The message gives the remedy."""


class Catalog:
    """The connectors of this Python environment.

    Args:
        entries: The entry points. Defaults to the installed ones.
    """

    def __init__(self, entries: Iterable[metadata.EntryPoint] | None = None) -> None:
        self._entries: dict[tuple[str, str], list[metadata.EntryPoint]] = defaultdict(list)
        for entry in metadata.entry_points(group=GROUP) if entries is None else entries:
            name, _, kind = entry.name.rpartition(".")
            self._entries[name, kind].append(entry)

    def names(self) -> list[tuple[str, str]]:
        """Return the name and kind of every registered connector, sorted."""
        return sorted(self._entries)

    def load(self, name: str, kind: str) -> type[Connector]:
        """Import a connector's model. This imports no driver.

        Raises:
            ConnectorUnavailableError: It is not registered, is registered twice, or is broken.
        """
        entries = self._entries.get((name, kind))
        if not entries:
            known = ", ".join(other for other, its_kind in self.names() if its_kind == kind)
            raise ConnectorUnavailableError(
                f"no {kind} connector named {name!r} is installed; the installed ones are: {known}"
            )
        if len({entry.value for entry in entries}) > 1:
            owners = " and ".join(sorted(_distribution(entry) for entry in entries))
            raise ConnectorUnavailableError(
                f"{owners} each provide the {kind} connector {name!r}; uninstall all but one"
            )
        problem = f"cannot load the {kind} connector {name!r} of {_distribution(entries[0])}"
        try:
            model = entries[0].load()
        except Exception as error:
            raise ConnectorUnavailableError(f"{problem}: {error!r}") from error
        if reason := _reason_against(model, name, kind):
            raise ConnectorUnavailableError(f"{problem}: {reason}")
        connector: type[Connector] = model
        return connector

    def distribution(self, name: str, kind: str) -> metadata.Distribution | None:
        """Return the distribution that registers a connector, if it is known."""
        entries = self._entries.get((name, kind))
        return entries[0].dist if entries else None

    def load_runnable(self, name: str, kind: str) -> type[Connector]:
        """Like `load`, but also require the connector's drivers to be installed."""
        model = self.load(name, kind)
        if missing := model.connector_type.missing_modules():
            raise ConnectorUnavailableError(
                f"the {kind} connector {name!r} needs {', '.join(missing)}; install the extra "
                f"{model.connector_type.extra!r} of {_distribution(self._entries[name, kind][0])}"
            )
        return model


def _distribution(entry: metadata.EntryPoint) -> str:
    return entry.module if entry.dist is None else entry.dist.name


def _reason_against(model: object, name: str, kind: str) -> str:
    if not (isinstance(model, type) and issubclass(model, Connector)):
        return "its entry point does not refer to a subclass of Connector"
    declared = getattr(model, "connector_type", None)
    if declared is None or (declared.name, declared.kind) != (name, kind):
        return f"its connector_type must be ConnectorType({name!r}, {kind!r})"
    if declared.api_version > API_VERSION:
        return f"it needs API version {declared.api_version}; upgrade conveyor-connectors"
    return ""
