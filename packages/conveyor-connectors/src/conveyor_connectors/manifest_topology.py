"""Turns a manifest into the stages of `conveyor_sdk.testing.run_pipeline`.

The parser, the conditions and the checks are those of the cluster. Transform connectors are built
as on a host. Source and sink connectors are only validated, so a test never touches their systems.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import AsyncExitStack
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from conveyor_config.errors import ConfigError as ManifestError
from conveyor_config.manifest import Manifest, load_manifests
from conveyor_connectors.catalog import Catalog, ConnectorUnavailableError
from conveyor_connectors.host.stages import problem_text
from conveyor_connectors.policy import Forbidden, Policy
from conveyor_connectors.query.references.fixtures import table_fixtures, with_fixtures
from conveyor_connectors.stage import Stage as ConnectorStage
from conveyor_connectors.validation import check_written, parse_config
from conveyor_registry import model
from conveyor_registry.core.stage_needs import unmet_needs
from conveyor_registry.model.connectors import service_name
from conveyor_registry.model.names import nearest
from conveyor_registry.model.problem import errors_of
from conveyor_registry.model.secret_references import Reference, split
from conveyor_registry.model.service import ServiceTraits
from conveyor_registry.model.table_edges import emits_tables
from conveyor_registry.model.validate import check_services
from conveyor_sdk.carrier.edge_selection import matching
from conveyor_sdk.errors import ConfigError, SdkError
from conveyor_sdk.handlers.calls.called_service import CalledService
from conveyor_sdk.handlers.definition import Service
from conveyor_sdk.handlers.push_source import PushSource
from conveyor_sdk.handlers.sources import Source
from conveyor_sdk.tables.frames import is_table
from conveyor_sdk.testing.fixtures import lookup_of, source_of
from conveyor_sdk.testing.manifests import ManifestTest
from conveyor_sdk.testing.table_rows import records_of
from conveyor_sdk.testing.topology import Edge, Stage, takes_tables
from conveyor_sdk.wire import info_pb2
from conveyor_sdk.wire.tables_pb2 import TABLE_OUTPUT_BY_KEY, TABLE_OUTPUT_WHOLE

_Kind = model.ServiceKind
_FIXTURES = {
    _Kind.SOURCE: "[RECORD, ...]",
    _Kind.TRANSFORM: "ANOTHER_TRANSFORM",
    _Kind.LOOKUP: "{KEY: HEADERS}",
    _Kind.SINK: "None",
}
"""How messages show the fixture for each kind of stage."""


async def topology_of(test: ManifestTest, resources: AsyncExitStack) -> list[Stage]:
    """Implement `ManifestTest.stages`."""
    try:
        manifests = load_manifests([test.path])
    except ManifestError as error:
        raise SdkError(str(error)) from None
    pipelines = [one for one in manifests if isinstance(one.document, model.Pipeline)]
    chosen = [one for one in pipelines if test.pipeline in (None, one.document.name, _id(one))]
    if len(chosen) != 1:
        names = ", ".join(map(_id, pipelines))
        found = f"the pipelines {names}; select one with pipeline=" if names else "no pipeline"
        raise SdkError(f"{test.path} has {found}")
    return await _Builder(test, chosen[0], manifests.services, resources).stages()


class _Instance(NamedTuple):
    service: info_pb2.ServiceDescription


class _Builder:
    """Chooses the service of each stage, and connects the stages."""

    def __init__(
        self,
        test: ManifestTest,
        manifest: Manifest,
        documents: Iterable[model.ServiceDocument],
        resources: AsyncExitStack,
    ) -> None:
        assert isinstance(manifest.document, model.Pipeline)
        self._test = test
        self._manifest = manifest
        self._pipeline = manifest.document
        self._documents = {
            (one.service_kind, one.name): one
            for one in documents
            if one.namespace == self._pipeline.namespace
        }
        self._resources = resources
        self._catalog = Catalog()
        self._real: dict[str, Service] = {}
        """By stage ID, the service that a cluster would run, if the test has it."""

    async def stages(self) -> list[Stage]:
        pipeline = self._pipeline
        self._match_arguments()
        stages: dict[str, Stage] = {}
        for index, stage in enumerate(pipeline.stages):
            where = f"{self._manifest.place_of(('spec', 'stages', index))}: stage {stage.id}"
            try:
                stages[stage.id] = self._stage(stage)
            except ConfigError as error:
                raise ConfigError(f"{where}: config: {error}") from None
            except (SdkError, model.DocumentRefused, ConnectorUnavailableError, Forbidden) as error:
                why = str(error) if isinstance(error, SdkError) else problem_text(error)
                raise SdkError(f"{where}: {why}") from None
        await self._check_guarantees()
        accepting = {
            name
            for name, one in stages.items()
            if takes_tables(one.service or self._real.get(name))
        }
        graph = model.Graph.of(pipeline)
        for name in graph.order():
            for edge in graph.outgoing(name):
                stages[name].connect(_edge(edge, stages[edge.to_stage]))
            if emits_tables(pipeline, name, accepting):
                by_key = any(edge.order is model.Order.KEY for edge in graph.outgoing(name))
                stages[name].table_output = TABLE_OUTPUT_BY_KEY if by_key else TABLE_OUTPUT_WHOLE
        return [stages[name] for name in graph.order()]

    def _match_arguments(self) -> None:
        """Assign the test's services to their stages, and reject what no stage uses."""
        stages, path = self._pipeline.stages, self._test.path
        ids = [one.id for one in stages]
        for one in stages:
            if one.connector(document := self._document(one)) == "sql":
                ids += dict.fromkeys(table_fixtures(one.id, one.resolved(document).config).values())
        for name in self._test.fixtures:
            if name not in ids:
                raise SdkError(f"fixtures: {path} has no stage {name!r}; {_choices(name, ids)}")
        named = [one for one in stages if not one.connector(self._document(one))]
        for service in self._test.services:
            if not isinstance(service, Service):
                raise SdkError(f"{service!r} is not a service; pass decorated functions")
            users = [one for one in named if one.service == service.name and _fits(service, one)]
            if not users:
                choices = _choices(service.name, [o.service for o in named if _fits(service, o)])
                raise SdkError(
                    f"no stage of {path} uses the {service.word} {service.name!r}; {choices}"
                )
            for stage in users:
                if self._real.setdefault(stage.id, service) is not service:
                    raise SdkError(f"several services are named {service.name}; pass only one")

    def _document(self, stage: model.Stage) -> model.ServiceDocument | None:
        return self._documents.get((stage.kind, stage.service))

    def _service_name(self, stage: model.Stage) -> str:
        is_connector = stage.connector(self._document(stage))
        return service_name(self._pipeline.id, stage.id) if is_connector else stage.service

    def _stage(self, stage: model.Stage) -> Stage:
        document = self._document(stage)
        resolved, connector = stage.resolved(document), stage.connector(document)
        real, config = self._real.get(stage.id), {}
        if connector:
            service = self._connector(stage, connector, resolved.config)
        else:
            service = self._service(stage)
            is_typed = real is not None and real.config is not None
            if is_typed or isinstance(self._test.fixtures.get(stage.id, real), Service):
                config = self._with_secrets(resolved.config)
            if real is not None:
                real.config_argument(config)
        records, size = resolved.batch.records, resolved.batch.bytes
        if isinstance(service, CalledService):
            records = min(records, service.limits.batch or records)
            size = min(size, service.limits.batch_bytes or size)
        watermark = stage.watermark or model.WatermarkPolicy()
        tick_us = service.tick_us if isinstance(service, Source) else 0
        return Stage(
            stage.id,
            None if tick_us else service,
            config,
            attempts=stage.retry.attempts,
            batch=(records, size),
            miss=stage.on_miss.value,
            out_of_order_us=watermark.max_out_of_orderness_ms * 1000,
            idle_us=watermark.idle_timeout_ms * 1000,
            tick_us=tick_us,
            follows_routes=True,
        )

    def _service(self, stage: model.Stage) -> Service | None:
        real = self._real.get(stage.id)
        if stage.id in self._test.fixtures:
            fields = (real.key, real.event_time) if isinstance(real, Source) else ()
            return self._fixture(stage, *fields)
        if real is None:
            raise SdkError(
                f"pass the {stage.kind.lower()} {stage.service!r} to run_pipeline, or "
                f"{_replace_it(stage)}"
            )
        if isinstance(real, PushSource):
            raise SdkError(f"a push source cannot run in a test; {_replace_it(stage)}")
        return real

    def _connector(
        self, stage: model.Stage, name: str, written: Mapping[str, str]
    ) -> Service | None:
        kind = stage.kind.lower()
        if problems := errors_of(check_written(self._catalog.load(name, kind), written)):
            raise model.DocumentRefused(problems)
        if stage.id in self._test.fixtures:
            return self._fixture(stage, written.get("key"), written.get("eventTime"))
        if stage.kind is _Kind.SINK:
            return None
        if stage.kind is _Kind.SOURCE:
            raise SdkError(f"a source connector does not run in a test; {_replace_it(stage)}")
        runnable = self._catalog.load_runnable(name, kind)
        state = self._resources.enter_context(TemporaryDirectory())
        if name == "sql":
            written = with_fixtures(stage.id, written, self._test.fixtures, Path(state))
        connector = parse_config(runnable, self._with_secrets(written), written=written)
        policy = Policy(connectors=(name,), read=(".", state))
        place = ConnectorStage(
            self._pipeline.id, stage.id, self._service_name(stage), policy, state, stage.id
        )
        self._resources.push_async_exit(place.resources)
        service = self._real[stage.id] = connector.build(place)
        return service

    def _fixture(
        self, stage: model.Stage, key: str | None = None, event_time: str | None = None
    ) -> Service | None:
        fixture, name = self._test.fixtures[stage.id], self._service_name(stage)
        if isinstance(fixture, Source | CalledService) and _fits(fixture, stage):
            return fixture
        if stage.kind is _Kind.SINK and fixture is None:
            return None
        if stage.kind is _Kind.LOOKUP and isinstance(fixture, Mapping):
            return lookup_of(fixture, name=name)
        if stage.kind is _Kind.SOURCE and not isinstance(fixture, str | bytes | Mapping):
            values = [fixture] if is_table(fixture) else fixture
            if isinstance(values, Iterable):
                return source_of(values, name=name, key=key, event_time=event_time)
        raise SdkError(
            f"{fixture!r:.80} is not a fixture for a {stage.kind.lower()}; {_replace_it(stage)}"
        )

    def _with_secrets(self, written: Mapping[str, str]) -> dict[str, str]:
        def text(part: str | Reference) -> str:
            if isinstance(part, str):
                return part
            name = f"{part.kind}:{part.name}"
            if name not in self._test.secrets:
                raise SdkError(f'{part} has no value; pass secrets={{"{name}": ...}}')
            return self._test.secrets[name]

        return {key: "".join(map(text, split(value))) for key, value in written.items()}

    async def _check_guarantees(self) -> None:
        """Reject a pipeline that the routers would reject or keep pending."""
        pipeline, traits, instances = self._pipeline, [], {}
        for stage in pipeline.stages:
            described = await _description(self._real.get(stage.id))
            instances[stage.id] = [_Instance(described)]
            traits.append(
                ServiceTraits(
                    stage.kind,
                    self._service_name(stage),
                    pipeline.namespace,
                    stable_offsets=described.stable_offsets,
                    idempotent=described.idempotent,
                    transactional=described.transactional,
                    prepared_timeout_ms=described.prepared_timeout.ToMilliseconds(),
                )
            )
        errors = errors_of(check_services(pipeline, traits, self._documents.values()))
        reasons = [f"{self._manifest.place_of(one.path)}: {one.text}" for one in errors]
        reasons += [
            f"{self._manifest.place_of()}: {one}" for one in unmet_needs(pipeline, instances)
        ]
        if reasons:
            raise SdkError("\n".join(reasons))


async def _description(service: Service | None) -> info_pb2.ServiceDescription:
    """Describe a service without listing partitions. An unknown one meets every guarantee."""
    if service is None:
        return info_pb2.ServiceDescription(stable_offsets=True, idempotent=True, transactional=True)
    if isinstance(service, Source):
        return info_pb2.ServiceDescription(
            stable_offsets=service.stable_offsets,
            needs_order=service.needs_order,
            needs_partition_order=service.needs_partition_order,
        )
    return await service.describe()


def _edge(edge: model.Edge, to: Stage) -> Edge:
    if edge.when is None:
        return Edge(to, edge.order.value)
    matches = model.parse_predicate(edge.when).matches
    return Edge(to, edge.order.value, lambda frame: matching(records_of(frame), matches))


def _id(manifest: Manifest) -> str:
    return f"{manifest.document.namespace}/{manifest.document.name}"


def _fits(service: Service, stage: model.Stage) -> bool:
    return info_pb2.Kind.Name(service.kind) == f"KIND_{stage.kind.upper()}"


def _replace_it(stage: model.Stage) -> str:
    return f'replace it with fixtures={{"{stage.id}": {_FIXTURES[stage.kind]}}}'


def _choices(name: str, known: list[str]) -> str:
    meant = nearest(name, known)
    return f"did you mean {meant!r}?" if meant else f"it has: {', '.join(known) or 'none'}"
