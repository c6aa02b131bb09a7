"""Which registered services can run a stage.

A stage names a service. Without a document (or with one that does not say how to match), that is
the name which the service gives in Describe, in the pipeline's namespace. A document may recognise
a foreign process by port, by a gRPC service that reflection lists, or by labels; and it may name a
static endpoint, which any living sidecar of the namespace can call.

What a described service says of itself outweighs the document's ``declares``; an undescribed one is
what the document declares it to be.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from functools import cached_property, lru_cache
from typing import Protocol

from conveyor_raft.router.records import (
    ManifestRecord,
    ServiceHealth,
    ServiceRecord,
    ServiceType,
    SidecarRecord,
)
from conveyor_registry.model import (
    DocumentKey,
    DocumentRefused,
    Match,
    Pipeline,
    ServiceDocument,
    ServiceKind,
    ServiceTraits,
    Stage,
    nearest,
)

PARSED_MAX = 16_384
"""Documents that are kept parsed."""
COMPARED_MAX = 64
"""Names of a kind in a namespace among which one like another is taken for a mistake."""


class Facts(Protocol):
    """What matching reads of the agreed state."""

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


@lru_cache(maxsize=PARSED_MAX)
def parsed_pipeline(manifest: bytes) -> Pipeline:
    """The pipeline in canonical bytes; raises `DocumentRefused`."""
    return Pipeline.parse(manifest)


@lru_cache(maxsize=PARSED_MAX)
def parsed_document(document: bytes) -> ServiceDocument:
    """The service document in canonical bytes; raises `DocumentRefused`."""
    return ServiceDocument.parse(document)


def applied_document(
    manifests: Mapping[tuple[str, str, str], ManifestRecord],
    namespace: str,
    kind: ServiceKind,
    name: str,
) -> ServiceDocument | None:
    """The document that a stage refers to; None also for one that this release cannot read."""
    record = manifests.get((kind, namespace, name))
    if record is None:
        return None
    try:
        return parsed_document(record.document)
    except DocumentRefused:
        return None


_KINDS = frozenset(ServiceKind)
_Name = tuple[str, str, str]
"""Namespace, kind and name of a service."""

RANKS = {
    ServiceHealth.HEALTHY: 0,
    ServiceHealth.UNKNOWN: 1,
    ServiceHealth.DEGRADED: 2,
    ServiceHealth.UNHEALTHY: 3,
}
"""Of services, by their health."""

ServiceKey = tuple[str, str]
"""A sidecar and a service beside it; the service is empty for a static endpoint."""


@dataclass(frozen=True, slots=True)
class Candidate:
    """A service beside a sidecar that could run an instance of the stage."""

    sidecar_id: str
    service_id: str
    """Empty: the document's static endpoint."""
    endpoint: str
    service: ServiceRecord
    """With what the document declares where the service says nothing."""
    usable: bool
    """Whether it should be given anything: alive, not draining, not unhealthy."""
    obstacle: str = ""
    """Why it is not usable."""
    rank: int = 0
    """How well the service is: lower ones are taken first."""

    @property
    def key(self) -> ServiceKey:
        """What stays the same while it is the same instance."""
        return (self.sidecar_id, self.service_id)

    @property
    def partitions(self) -> tuple[str, ...]:
        """The partitions that a source offers: one, named "0", if it does not say.

        A pushed source has none to give out: each instance takes what its own sidecar is handed.
        """
        if self.service.push or self.service.no_partitions:
            return ()
        return self.service.partitions or ("0",)


def effective(record: ServiceRecord, document: ServiceDocument | None) -> ServiceRecord:
    """What the service is taken to be: its own word, else the document's."""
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
    """Answers for one state, with the services sorted once.

    Documents and sidecars are read from the state at each question. Who goes on asking while
    services change says which did (`renew`).
    """

    def __init__(self, facts: Facts, *, apart: bool = False) -> None:
        """Sort the services. Kept `apart`, no namespace is told what there is in another one."""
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
        """These services were registered, changed or removed.

        Returns:
            Names that nothing had before, or has any more, as (namespace, kind, name).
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
        """The service beside a sidecar, as it was when the matcher was last told of it."""
        return self._known.get(service_id)

    def document(self, namespace: str, kind: ServiceKind, name: str) -> ServiceDocument | None:
        """The document that a stage refers to, if one was applied."""
        return applied_document(self._facts.manifests, namespace, kind, name)

    def candidates(self, namespace: str, stage: Stage) -> list[Candidate]:
        """Who could run the stage, sorted by service id."""
        document = self.document(namespace, stage.kind, stage.service)
        if document is not None and document.spec.endpoint is not None:
            return self._static(namespace, stage, document, document.spec.endpoint)
        found = []
        for record in self._matching(namespace, stage, document):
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
        """Whether the stage's document names a static endpoint."""
        document = self.document(namespace, stage.kind, stage.service)
        return document is not None and document.spec.endpoint is not None

    def is_pushed(self, service_id: str) -> bool:
        """Whether applications hand over what the service would read."""
        service = self._facts.services.get(service_id)
        return service is not None and service.push

    def names(self, namespace: str, kind: str) -> list[str]:
        """The names that services of a kind go by, as registered."""
        return sorted(self._names.get((namespace, kind), ()))

    def compares(self, namespace: str, kind: str, more: int = 0) -> bool:
        """Whether there are so few names of a kind that one like another says something; also with
        so many `more`.
        """
        return len(self._names.get((namespace, kind), ())) + more <= COMPARED_MAX

    def is_offered(self, namespace: str, kind: str, name: str) -> bool:
        """Whether a service of this kind and name is registered in a namespace."""
        return (namespace, kind, name) in self._by_name

    def nearest(self, namespace: str, kind: str, name: str) -> str | None:
        """The registered name that is most like another one; None: none is near, or there are too
        many to tell.
        """
        key = (namespace, kind, name)
        if key not in self._nearest:
            names = self._names.get((namespace, kind), set())
            compared = names - {name} if self.compares(namespace, kind) else ()
            self._nearest[key] = nearest(name, compared)
        return self._nearest[key]

    def namespaces(self, kind: ServiceKind, name: str) -> list[str]:
        """Where services of this kind and name are registered, if that may be told."""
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
        """What the pipeline's stages can count on, under the names that the stages use."""
        fresh = {document.key: document for document in extra}
        found = []
        for stage in pipeline.stages:
            key = DocumentKey(stage.kind, pipeline.namespace, stage.service)
            document = fresh.get(key) or self.document(
                pipeline.namespace, stage.kind, stage.service
            )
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
            return self._by_name.get((namespace, kind, stage.service), [])
        return [one for one in self._by_kind.get((namespace, kind), ()) if fits(one, match)]


def _name_of(record: ServiceRecord) -> _Name:
    return record.namespace, record.service_type.value, record.service_name


def _service_id(record: ServiceRecord) -> str:
    return record.service_id


def choice_of(document: ServiceDocument) -> Match | None:
    """How a document recognises its services, if not by their name."""
    match = document.spec.match
    return match if match is not None and _says_anything(match) else None


def _says_anything(match: Match) -> bool:
    return match.port is not None or match.grpc_service is not None or bool(match.labels)


def fits(record: ServiceRecord, match: Match) -> bool:
    """Whether a document recognises a service in this way."""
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
