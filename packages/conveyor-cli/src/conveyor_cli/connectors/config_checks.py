"""Checks the connector configs in manifests with the installed models, and locates the problems."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace

from conveyor_config import Located, Manifest, Manifests, ManifestsRefused
from conveyor_connectors.catalog import Catalog, ConnectorUnavailableError
from conveyor_connectors.validation import check_written
from conveyor_operations.pipelines.queries import can_plan
from conveyor_registry.model import (
    Pipeline,
    Problem,
    ServiceDocument,
    Stage,
    StageConnector,
    connector_of,
    nearest,
)
from conveyor_registry.model.nested_config import flatten
from conveyor_registry.model.pipeline import as_written
from conveyor_registry.model.problem import Path

UNCHECKED = "only a connector host can check its config"


@dataclass(frozen=True, slots=True)
class ConnectorUse:
    """A stage that runs a connector.

    Attributes:
        manifest: The pipeline.
        index: The stage's position in the pipeline.
        stage: The stage.
        connector: Its connector, with the effective config.
        service: The service document that the stage refers to, if any.
    """

    manifest: Manifest
    index: int
    stage: Stage
    connector: StageConnector
    service: Manifest | None


def connector_uses(manifests: Manifests) -> Iterator[tuple[Pipeline, ConnectorUse]]:
    """Yield the stages that name a connector, directly or through a document among `manifests`."""
    services = {
        (document.namespace, str(document.kind), document.name): (one, document)
        for one in manifests
        if isinstance(document := one.document, ServiceDocument)
    }
    for manifest in manifests:
        if not isinstance(pipeline := manifest.document, Pipeline):
            continue
        for index, stage in enumerate(pipeline.stages):
            key = (pipeline.namespace, str(stage.kind), stage.service)
            service, its_document = services.get(key, (None, None))
            if connector := connector_of(pipeline.id, stage, its_document):
                yield pipeline, ConnectorUse(manifest, index, stage, connector, service)


def checked(manifests: Manifests, catalog: Catalog | None = None) -> Manifests:
    """Return the manifests with a warning for each connector that cannot be checked here.

    Raises:
        ManifestsRefused: A config is invalid.
    """
    catalog = catalog or Catalog()
    found = [one for manifest in manifests for one in _of_document(manifest, catalog)]
    uses = list(connector_uses(manifests))
    for pipeline, use in uses:
        name, kind = use.connector.name, use.stage.kind.lower()
        own = _problems(catalog, name, kind, use.connector.config)
        if name == "sql" and not own:
            connectors = {one.stage.id: one.connector for of, one in uses if of is pipeline}
            own = _of_query(pipeline, use.stage.id, connectors)
        found += _of_stage(use, own)
    # An error replaces the general warning about a value that looks like a secret.
    wrong = {(one.place, one.problem.path) for one in found if one.is_error}
    earlier = [one for one in manifests.warnings if (one.place, one.problem.path) not in wrong]
    problems = tuple(dict.fromkeys([*earlier, *found]))
    if wrong:
        raise ManifestsRefused(problems)
    return replace(manifests, warnings=problems)


def _of_document(manifest: Manifest, catalog: Catalog) -> Iterator[Located]:
    """Check the keys that a service document has. Its stages may add the others."""
    document = manifest.document
    if not isinstance(document, ServiceDocument) or document.spec.connector is None:
        return
    config = flatten(document.spec.config)
    for problem in _problems(catalog, document.spec.connector, document.kind.lower(), config):
        if not _is_error(problem):
            yield _located(manifest, ("spec", "connector"), problem)
        elif problem.path:
            yield _located(manifest, ("spec", "config"), problem)


def _of_query(
    pipeline: Pipeline, stage: str, connectors: Mapping[str, StageConnector]
) -> list[Problem]:
    if not can_plan():
        message = "the query is not checked; install conveyor-cli with its `sql` extra"
        return [Problem.warning(("query",), message)]
    from conveyor_cli.connectors.query_checks import query_problems  # noqa: PLC0415 - needs DuckDB

    return list(query_problems(pipeline, stage, connectors))


def _of_stage(use: ConnectorUse, problems: list[Problem]) -> Iterator[Located]:
    """Report each problem of a stage's effective config in the document that sets its key."""
    path, kind = ("spec", "stages", use.index), use.stage.kind.lower()
    for problem in problems:
        if not _is_error(problem) and not problem.path:
            if use.service is None:
                yield _located(use.manifest, (*path, kind), problem)
        elif use.service and problem.path and problem.path[0] not in (use.stage.config or ()):
            yield _located(use.service, ("spec", "config"), problem)
        else:
            yield _located(use.manifest, (*path, "config"), problem)


def _problems(catalog: Catalog, name: str, kind: str, config: Mapping[str, str]) -> list[Problem]:
    """Return the errors in a config, or one warning if it cannot be checked."""
    if (name, kind) not in catalog.names():
        message = f"no {kind} connector named {name!r} is installed here, so {UNCHECKED}"
        close = nearest(name, [other for other, its_kind in catalog.names() if its_kind == kind])
        if kinds := [its_kind for other, its_kind in catalog.names() if other == name]:
            message += f"; the installed {name!r} is a {' and a '.join(kinds)}"
        return [Problem.warning((), message, close)]
    try:
        return check_written(catalog.load(name, kind), config)
    except ConnectorUnavailableError as error:
        return [Problem.warning((), f"{error}; {UNCHECKED}")]
    except Exception as error:  # A validator may fail on a value that is still a reference.
        message = f"the connector {name!r} raised {type(error).__name__}, so {UNCHECKED}"
        return [Problem.warning((), message)]


def _is_error(problem: Problem) -> bool:
    return problem.severity == "error"


def _located(manifest: Manifest, parent: Path, problem: Problem) -> Located:
    path, data = (*parent, *problem.path), manifest.text.value
    written = as_written(path, data.get("spec")) if isinstance(data, dict) else path
    return Located(manifest.place_of(path), problem._replace(path=written))
