"""The connectors of this Python environment, and how to install what they lack."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from importlib import metadata

from packaging.requirements import Requirement

from conveyor_connectors.catalog import Catalog, ConnectorUnavailableError
from conveyor_connectors.connector import Connector

KINDS = ("source", "transform", "sink")


@dataclass(frozen=True, slots=True)
class Installed:
    """A registered connector.

    Attributes:
        name: The name that follows `connector/` in a manifest.
        kind: `source`, `transform` or `sink`.
        model: The connector, or None if it cannot be loaded.
        problem: Why it cannot run here, or an empty string.
        requirements: The packages to install, if that would solve the problem.
    """

    name: str
    kind: str
    model: type[Connector] | None
    problem: str = ""
    requirements: tuple[str, ...] = ()


def installed(catalog: Catalog) -> list[Installed]:
    """Return every registered connector, by name and then in the order of a pipeline."""
    return [
        look_up(catalog, name, kind)
        for name in sorted({name for name, _ in catalog.names()})
        for kind in KINDS
        if (name, kind) in catalog.names()
    ]


def look_up(catalog: Catalog, name: str, kind: str) -> Installed:
    """Load one connector's model, and find out whether it can run. This imports no driver."""
    try:
        model = catalog.load(name, kind)
    except ConnectorUnavailableError as error:
        return Installed(name, kind, None, str(error))
    try:
        catalog.load_runnable(name, kind)
    except ConnectorUnavailableError as error:
        owner = catalog.distribution(name, kind)
        needed = () if owner is None else extra_requirements(owner, model.connector_type.extra)
        return Installed(name, kind, model, str(error), tuple(needed))
    return Installed(name, kind, model)


def install_line(connectors: Iterable[Installed]) -> str:
    """Return the command that installs the connectors' missing drivers, or an empty string."""
    requirements = sorted({one for connector in connectors for one in connector.requirements})
    return shlex.join(["pip", "install", *requirements]) if requirements else ""


def extra_requirements(distribution: metadata.Distribution, extra: str) -> Iterator[str]:
    """Yield the third-party packages of an extra.

    Conveyor's own packages are resolved here, because asking an index for them by name could
    install a stranger's package.
    """
    for requirement in map(Requirement, distribution.requires or ()):
        marker, requirement.marker = requirement.marker, None
        if marker is None or marker.evaluate({"extra": ""}):
            continue
        if not marker.evaluate({"extra": extra}):
            continue
        if not requirement.name.startswith("conveyor-"):
            yield str(requirement)
            continue
        for inner in requirement.extras:
            yield from extra_requirements(metadata.distribution(requirement.name), inner)
