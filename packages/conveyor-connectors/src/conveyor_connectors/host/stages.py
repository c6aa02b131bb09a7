"""Turns a stage from `Configure` into a validated connector."""

from __future__ import annotations

from hashlib import blake2b
from importlib.metadata import EntryPoint

from conveyor_connectors.catalog import GROUP, Catalog, ConnectorUnavailableError
from conveyor_connectors.connector import Connector
from conveyor_connectors.host.launch import WorkerSpec
from conveyor_connectors.stage import Stage
from conveyor_connectors.validation import parse_config
from conveyor_registry.model.problem import DocumentRefused, errors_of, render_path
from conveyor_sdk.errors import DefinitionError, text_of
from conveyor_sdk.handlers.calls.failures import kind_of, valid_text
from conveyor_sdk.wire import info_pb2
from conveyor_sdk.wire.connectors_pb2 import ConnectorStage

KINDS = {
    "source": info_pb2.KIND_SOURCE,
    "transform": info_pb2.KIND_TRANSFORM,
    "sink": info_pb2.KIND_SINK,
}
PROBLEM_CHARS_MAX = 1_000


class StageRejectedError(Exception):
    """The host does not run a stage. The message gives the remedy."""


def catalog_of(spec: WorkerSpec) -> Catalog:
    """Return the connectors that a worker can run."""
    entries = [entry.partition("=") for entry in spec.connectors]
    return Catalog([EntryPoint(name, value, GROUP) for name, _, value in entries] or None)


def not_allowed(name: str) -> str:
    """Return the problem of a connector that the policy does not list."""
    return (
        f"the connector host's policy does not allow the connector {name!r}; ask the host's "
        "operator to extend `connectors`"
    )


def prepare(wanted: ConnectorStage, spec: WorkerSpec, catalog: Catalog) -> tuple[Connector, Stage]:
    """Validate a stage's configuration.

    Raises:
        StageRejectedError: A secret is missing, or the policy does not list the connector.
        ConnectorUnavailableError: The connector or its driver is not installed.
        DocumentRefused: The configuration is invalid.
    """
    if wanted.problem:
        raise StageRejectedError(wanted.problem)
    if not spec.policy.offers(wanted.connector):
        raise StageRejectedError(not_allowed(wanted.connector))
    kind = next((name for name, number in KINDS.items() if number == wanted.kind), "unknown")
    model = catalog.load_runnable(wanted.connector, kind)
    connector = parse_config(model, dict(wanted.config), written=dict(wanted.written_config))
    storage = storage_name(wanted)
    stage = Stage(wanted.pipeline, wanted.stage, wanted.service, spec.policy, spec.state, storage)
    return connector, stage


def storage_name(wanted: ConnectorStage) -> str:
    """Return `Stage.storage`. Stored state is found by this name, so it must never change."""
    identity = f"{wanted.pipeline}@{wanted.incarnation}/{wanted.storage_id or wanted.stage}"
    digest = blake2b(identity.encode(), digest_size=8).hexdigest()
    return f"{wanted.pipeline.rpartition('/')[2][:40]}-{digest}"


def unavailable(wanted: ConnectorStage, problem: str) -> info_pb2.ServiceDescription:
    """Describe the service of a stage that cannot run. `conveyor why` shows the problem."""
    return info_pb2.ServiceDescription(
        name=wanted.service,
        kind=wanted.kind,
        no_partitions=wanted.kind == info_pb2.KIND_SOURCE,
        config_digest=wanted.config_digest,
        problem=problem,
    )


def problem_text(error: BaseException) -> str:
    """Describe why a stage cannot run, without its secrets."""
    if isinstance(error, DocumentRefused):
        text = "; ".join(
            f"{render_path(('config', *one.path))}: {one.text}" for one in errors_of(error.problems)
        )
    elif isinstance(error, StageRejectedError | ConnectorUnavailableError | DefinitionError):
        text = text_of(error)
    else:
        text = kind_of(error)[1]
    return valid_text(text)[:PROBLEM_CHARS_MAX] or type(error).__name__
