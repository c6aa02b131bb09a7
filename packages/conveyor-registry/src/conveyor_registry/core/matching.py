"""Match stages to the registered services that can run them.

By default, a stage matches the services in the pipeline's namespace that report its service name in
`Describe`. A service document can instead identify a third-party process by port, by a gRPC service
that reflection lists, or by labels. It can also name a static endpoint, which any live sidecar of
the namespace can call. A stage's `version` narrows the choice to services that report it.

A service's own description takes precedence over the document's `declares`, which applies only to
services that do not describe themselves.

A connector stage matches only the services that its chosen hosts have built from its current
configuration (`core/hosting`).
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, replace
from functools import cached_property, lru_cache
from typing import Protocol

from conveyor_raft.router.records import (
    ManifestRecord,
    PipelineRecord,
    ServiceHealth,
    ServiceRecord,
    ServiceType,
    SidecarRecord,
)
from conveyor_registry.core.stage_versions import after_verdict, after_verdicts
from conveyor_registry.model import (
    DocumentKey,
    DocumentRefused,
    Match,
    Pipeline,
    ServiceDocument,
    ServiceKind,
    ServiceTraits,
    Stage,
    StageConnector,
    connector_of,
    nearest,
)
from conveyor_registry.model.storage_ids import storage_id

PARSED_MAX = 16_384
"""The size of the caches of parsed documents."""
COMPARED_MAX = 64
"""Similar names are suggested only if a namespace has at most this many of the kind."""


class Facts(Protocol):
    """The parts of the replicated state that matching reads."""

    @property
    def services(self) -> Mapping[str, ServiceRecord]:
        """All services by id."""
        ...

    @property
    def sidecars(self) -> Mapping[str, SidecarRecord]:
        """All sidecars by id."""
        ...

    @property
    def manifests(self) -> Mapping[tuple[str, str, str], ManifestRecord]:
        """All documents by kind, namespace and name."""
        ...

    @property
    def pipelines(self) -> Mapping[str, PipelineRecord]:
        """All pipelines by id."""
        ...


@lru_cache(maxsize=PARSED_MAX)
def parsed_pipeline(manifest: bytes) -> Pipeline:
    """Parse a pipeline from canonical bytes, with caching. Raises `DocumentRefused`."""
    return Pipeline.parse(manifest)


@lru_cache(maxsize=PARSED_MAX)
def parsed_document(document: bytes) -> ServiceDocument:
    """Parse a service document from canonical bytes, with caching. Raises `DocumentRefused`."""
    return ServiceDocument.parse(document)


def applied_document(
    manifests: Mapping[tuple[str, str, str], ManifestRecord],
    namespace: str,
    kind: ServiceKind,
    name: str,
) -> ServiceDocument | None:
    """Return a stage's service document, or None if it is absent or unreadable."""
    record = manifests.get((kind, namespace, name))
    if record is None:
        return None
    try:
        return parsed_document(record.document)
    except DocumentRefused:
        return None


def config_digest(record: PipelineRecord, stage: str, connector: StageConnector) -> str:
    """Return the digest that the service of a connector stage must report."""
    return connector.digest(storage_id(record.storage_ids, stage), record.created_ms)


_KINDS = frozenset(ServiceKind)
_Name = tuple[str, str, str]
"""Namespace, kind and name of a service."""

RANKS = {
    ServiceHealth.HEALTHY: 0,
    ServiceHealth.UNKNOWN: 1,
    ServiceHealth.DEGRADED: 2,
    ServiceHealth.UNHEALTHY: 3,
}
"""The placement preference of each health status. Lower is better."""

ServiceKey = tuple[str, str]
"""A sidecar ID and service ID. The service ID is empty for a static endpoint."""


@dataclass(frozen=True, slots=True)
class Candidate:
    """A service, with its sidecar, that could run an instance of a stage."""

    sidecar_id: str
    service_id: str
    """Empty for the static endpoint of a service document."""
    endpoint: str
    service: ServiceRecord
    """The service record, with the document's `declares` if it does not describe itself."""
    usable: bool
    """Whether it can be assigned work: it is healthy enough and not draining."""
    obstacle: str = ""
    """Why the candidate is not usable."""
    rank: int = 0
    """The placement preference by health. Lower ranks are chosen first."""

    @property
    def key(self) -> ServiceKey:
        """The stable identity of the candidate."""
        return (self.sidecar_id, self.service_id)

    @property
    def partitions(self) -> tuple[str, ...]:
        """The partitions that a source offers. The default is one partition named "0".

        A push source has none to assign, because each instance takes the records pushed to its own
        sidecar.
        """
        if self.service.push or self.service.no_partitions:
            return ()
        return self.service.partitions or ("0",)


def effective(record: ServiceRecord, document: ServiceDocument | None) -> ServiceRecord:
    """Return a service record, applying the document's `declares` if it is undescribed."""
    declares = None if document is None else document.spec.declares
    if record.described or declares is None:
        return record
    return replace(
        record,
        partitions=declares.partitions,
        stable_offsets=declares.stable_offsets,
        bounded=declares.bounded,
        idempotent=declares.idempotent,
        transactional=bool(declares.transactional),
        prepared_timeout_ms=declares.prepared_timeout_ms or 0,
    )


class Matcher:
    """An index of the registered services, for matching them to stages.

    Documents and sidecars are read from the state at each query. Services are indexed once, so a
    long-lived matcher must be told of changes with `renew`.
    """

    def __init__(self, facts: Facts, *, apart: bool = False) -> None:
        """Index the services. With `apart`, results reveal nothing about other namespaces."""
        self._facts = facts
        self._apart = apart
        self._known: dict[str, ServiceRecord] = {}
        self._by_kind: dict[tuple[str, str], list[ServiceRecord]] = defaultdict(list)
        self._by_name: dict[_Name, list[ServiceRecord]] = defaultdict(list)
        self._namespaces: dict[tuple[str, str], set[str]] = defaultdict(set)
        self._names: dict[tuple[str, str], set[str]] = defaultdict(set)
        self._nearest: dict[_Name, str | None] = {}
        self.renew(sorted(facts.services))

    def renew(self, service_ids: Iterable[str]) -> set[_Name]:
        """Update the index for services that were registered, changed or removed.

        Returns:
            The names that have appeared or disappeared, as `(namespace, kind, name)`.
        """
        changed: set[_Name] = set()
        for service_id in service_ids:
            old = self._known.pop(service_id, None)
            if old is not None:
                changed ^= self._take_out(old)
            record = self._facts.services.get(service_id)
            if record is not None and record.sidecar_id:
                self._known[service_id] = record
                changed ^= self._put_in(record)
        return changed

    def _put_in(self, record: ServiceRecord) -> set[_Name]:
        namespace, kind, name = key = _name_of(record)
        is_new = name not in self._names[namespace, kind]
        if is_new:
            self._names[namespace, kind].add(name)
            self._namespaces[kind, name].add(namespace)
            self._nearest.clear()
        for rows in (self._by_kind[namespace, kind], self._by_name[key]):
            if not rows or rows[-1].service_id < record.service_id:
                rows.append(record)
            else:
                insort(rows, record, key=_service_id)
        return {key} if is_new else set()

    def _take_out(self, record: ServiceRecord) -> set[_Name]:
        namespace, kind, name = key = _name_of(record)
        for rows in (self._by_kind[namespace, kind], self._by_name[key]):
            del rows[bisect_left(rows, record.service_id, key=_service_id)]
        if self._by_name[key]:
            return set()
        del self._by_name[key]
        self._names[namespace, kind].discard(name)
        self._namespaces[kind, name].discard(namespace)
        self._nearest.clear()
        return {key}

    def known(self, service_id: str) -> ServiceRecord | None:
        """Return a sidecar's service as it was last indexed, or None."""
        return self._known.get(service_id)

    def document(self, namespace: str, kind: ServiceKind, name: str) -> ServiceDocument | None:
        """Return the service document that a stage refers to, or None."""
        return applied_document(self._facts.manifests, namespace, kind, name)

    def candidates(self, namespace: str, stage: Stage) -> list[Candidate]:
        """Return the candidates for a stage that is not a connector, sorted by service ID."""
        document = self.document(namespace, stage.kind, stage.service)
        if document is not None and document.spec.endpoint is not None:
            return self._static(namespace, stage, document, document.spec.endpoint)
        return self._candidates(self._matching(namespace, stage, document), document)

    def candidates_in(
        self, record: PipelineRecord, stage: Stage, connector: StageConnector | None = None
    ) -> list[Candidate]:
        """Return the candidates for any stage of a recorded pipeline, sorted by service ID."""
        namespace = record.pipeline_id.partition("/")[0]
        connector = connector or self.connector(record.pipeline_id, stage)
        if connector is None:
            return self.candidates(namespace, after_verdict(record, stage))
        built = self.built(record, stage.id, connector, record.hosts.get(stage.id, ()))
        return [one for one in built if not one.service.problem]

    def connector(self, pipeline_id: str, stage: Stage) -> StageConnector | None:
        """Return a stage's connector, or None if it runs an ordinary service."""
        namespace = pipeline_id.partition("/")[0]
        return connector_of(pipeline_id, stage, self.document(namespace, stage.kind, stage.service))

    def built(
        self, record: PipelineRecord, stage: str, connector: StageConnector, hosts: Collection[str]
    ) -> list[Candidate]:
        """Return what these hosts have built from a stage's current config, or have rejected."""
        name = (record.pipeline_id.partition("/")[0], connector.kind, connector.service)
        digest = config_digest(record, stage, connector)
        current = [one for one in self._by_name.get(name, ()) if one.config_digest == digest]
        return [
            one for one in self._candidates(current, None) if self.host_of(one.sidecar_id) in hosts
        ]

    def host_of(self, sidecar_id: str) -> str:
        """Return the main process of a sidecar, which registers the connector host."""
        sidecar = self._facts.sidecars.get(sidecar_id)
        return (sidecar and sidecar.worker_of) or sidecar_id

    def _candidates(
        self, records: Iterable[ServiceRecord], document: ServiceDocument | None
    ) -> list[Candidate]:
        found = []
        for record in records:
            sidecar = self._facts.sidecars.get(record.sidecar_id)
            if sidecar is None:
                continue
            obstacle = _obstacle(record, sidecar)
            found.append(
                Candidate(
                    sidecar_id=record.sidecar_id,
                    service_id=record.service_id,
                    endpoint=record.endpoint,
                    service=effective(record, document),
                    usable=not obstacle,
                    obstacle=obstacle,
                    rank=RANKS[record.health],
                )
            )
        return found

    def _static(
        self, namespace: str, stage: Stage, document: ServiceDocument, endpoint: str
    ) -> list[Candidate]:
        service = effective(
            ServiceRecord(
                service_id="",
                service_name=stage.service,
                service_type=ServiceType(stage.kind),
                endpoint=endpoint,
                namespace=namespace,
                described=False,
            ),
            document,
        )
        found = []
        for sidecar_id in sorted(self._facts.sidecars):
            sidecar = self._facts.sidecars[sidecar_id]
            if sidecar.namespace == namespace:
                obstacle = _sidecar_obstacle(sidecar)
                found.append(
                    Candidate(
                        sidecar_id=sidecar_id,
                        service_id="",
                        endpoint=endpoint,
                        service=replace(service, sidecar_id=sidecar_id),
                        usable=not obstacle,
                        obstacle=obstacle,
                    )
                )
        return found

    def is_static(self, namespace: str, stage: Stage) -> bool:
        """Return whether the stage's service document has a static endpoint."""
        document = self.document(namespace, stage.kind, stage.service)
        return document is not None and document.spec.endpoint is not None

    def is_pushed(self, service_id: str) -> bool:
        """Return whether a service is a push source."""
        service = self._facts.services.get(service_id)
        return service is not None and service.push

    def names(self, namespace: str, kind: str) -> list[str]:
        """Return the registered names of the services of a kind, sorted."""
        return sorted(self._names.get((namespace, kind), ()))

    def compares(self, namespace: str, kind: str, more: int = 0) -> bool:
        """Return whether a kind has few enough names for suggestions, even with `more`."""
        return len(self._names.get((namespace, kind), ())) + more <= COMPARED_MAX

    def is_offered(self, namespace: str, kind: str, name: str) -> bool:
        """Return whether a service of this kind and name is registered in a namespace."""
        return (namespace, kind, name) in self._by_name

    def nearest(self, namespace: str, kind: str, name: str) -> str | None:
        """Return the most similar registered name, or None if none is close or too many exist."""
        key = (namespace, kind, name)
        if key not in self._nearest:
            names = self._names.get((namespace, kind), set())
            compared = names - {name} if self.compares(namespace, kind) else ()
            self._nearest[key] = nearest(name, compared)
        return self._nearest[key]

    def namespaces(self, kind: ServiceKind, name: str) -> list[str]:
        """Return the namespaces that have this service, or an empty list with `apart`."""
        if self._apart:
            return []
        return sorted(self._namespaces.get((kind, name), ()))

    @cached_property
    def documents(self) -> list[ServiceDocument]:
        """All applied service documents."""
        found = []
        for kind, namespace, name in sorted(self._facts.manifests):
            document = kind in _KINDS and self.document(namespace, ServiceKind(kind), name)
            if document:
                found.append(document)
        return found

    def offers(
        self, pipeline: Pipeline, extra: Iterable[ServiceDocument] = ()
    ) -> list[ServiceTraits]:
        """Return the traits of a pipeline's services, under the names that its stages use.

        The traits of a connector have the name of the stage's own service.
        """
        recorded = self._facts.pipelines.get(pipeline.id)
        fresh = {document.key: document for document in extra}
        found: list[ServiceTraits] = []
        for stage in after_verdicts(recorded, pipeline).stages:
            key = DocumentKey(stage.kind, pipeline.namespace, stage.service)
            document = fresh.get(key) or self.document(
                pipeline.namespace, stage.kind, stage.service
            )
            if connector := connector_of(pipeline.id, stage, document):
                built = self.candidates_in(recorded, stage, connector) if recorded else ()
                found += (_offer(o.service, stage)._replace(name=connector.service) for o in built)
                continue
            declared = document is not None and document.spec.declares is not None
            for record in self._matching(pipeline.namespace, stage, document):
                if record.described or declared:
                    found.append(_offer(effective(record, document), stage))
        return found

    def _matching(
        self, namespace: str, stage: Stage, document: ServiceDocument | None
    ) -> list[ServiceRecord]:
        kind = stage.kind
        match = None if document is None else choice_of(document)
        if match is None:
            found = self._by_name.get((namespace, kind, stage.service), [])
        else:
            found = [one for one in self._by_kind.get((namespace, kind), ()) if fits(one, match)]
        if stage.version is None:
            return found
        return [one for one in found if one.version == stage.version]


def _name_of(record: ServiceRecord) -> _Name:
    return record.namespace, record.service_type.value, record.service_name


def _service_id(record: ServiceRecord) -> str:
    return record.service_id


def choice_of(document: ServiceDocument) -> Match | None:
    """Return a document's `match` criteria, or None if it matches by name."""
    match = document.spec.match
    return match if match is not None and _says_anything(match) else None


def _says_anything(match: Match) -> bool:
    return match.port is not None or match.grpc_service is not None or bool(match.labels)


def fits(record: ServiceRecord, match: Match) -> bool:
    """Return whether a service satisfies the criteria."""
    if match.port is not None and record.endpoint.rpartition(":")[2] != str(match.port):
        return False
    if match.grpc_service is not None and match.grpc_service not in record.grpc_services:
        return False
    return all(record.labels.get(key) == value for key, value in match.labels.items())


def _obstacle(record: ServiceRecord, sidecar: SidecarRecord) -> str:
    if record.health is ServiceHealth.UNHEALTHY:
        reason = record.health_reason or "no reason given"
        return f"{record.service_id} is unhealthy ({reason})"
    return _sidecar_obstacle(sidecar)


def _sidecar_obstacle(sidecar: SidecarRecord) -> str:
    if sidecar.health is ServiceHealth.UNHEALTHY:
        reason = sidecar.health_reason or "no reason given"
        return f"sidecar {sidecar.sidecar_id} is unhealthy ({reason})"
    return f"sidecar {sidecar.sidecar_id} is draining" if sidecar.draining else ""


def _offer(record: ServiceRecord, stage: Stage) -> ServiceTraits:
    return ServiceTraits(
        kind=stage.kind,
        name=stage.service,
        namespace=record.namespace,
        labels=record.labels,
        partitions=() if record.no_partitions else record.partitions or ("0",),
        stable_offsets=record.stable_offsets,
        bounded=record.bounded,
        idempotent=record.idempotent,
        transactional=record.transactional,
        prepared_timeout_ms=record.prepared_timeout_ms,
    )
