"""Validate a pipeline's graph, predicates and delivery guarantee.

`check` examines only the document, as `conveyor validate` does. `validate` also uses cluster state,
as the router does before it proposes a change. Both share the same code, so authors see errors
before the router would reject the document.

An unregistered service is a warning, because manifests may be applied before their processes start;
the pipeline stays Pending and reports the reason. A delivery guarantee that cannot be verified is
an error: effectively-once and exactly-once depend on what the services declare.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from conveyor_registry.model.canary_checks import check_canaries, check_version
from conveyor_registry.model.config_values import nested_keys
from conveyor_registry.model.connectors import service_name
from conveyor_registry.model.document import DOCUMENT_BYTES_MAX, check_config_size
from conveyor_registry.model.graph import Graph
from conveyor_registry.model.kinds import AnyDocument
from conveyor_registry.model.load_balancing_checks import check_load_balancing
from conveyor_registry.model.names import is_loopback, nearest
from conveyor_registry.model.pipeline import Edge, Pipeline, Stage
from conveyor_registry.model.policies import Delivery, Order, Slow
from conveyor_registry.model.predicate import PredicateError, parse_predicate
from conveyor_registry.model.problem import Path, Problem
from conveyor_registry.model.secret_references import check_config
from conveyor_registry.model.service import ServiceDocument, ServiceSpec, ServiceTraits
from conveyor_registry.model.service_kind import ServiceKind
from conveyor_registry.model.service_names import ServiceNames
from conveyor_registry.model.shadow_checks import check_shadows
from conveyor_registry.model.units import format_duration

NO_ENDPOINT = (
    "allowed only for a service with an endpoint; a discovered service is called on loopback, "
    "with CONVEYOR_LOCAL_TOKEN if that is set"
)
IN_THE_CLEAR = (
    "records and secrets are sent to this endpoint in plaintext, even from a secured cluster; "
    "add tls"
)
NOT_A_STRING = "expected a string; only a connector's config can have lists and mappings"
ORDER_IS_LOST = (
    "partition order is already lost upstream, on the edge from {of!r} to {to!r}; set order: "
    "partition on that edge too, or use order: key here"
)


def check(pipeline: Pipeline) -> list[Problem]:
    """Return all problems that can be found without cluster state."""
    problems = check_meaning(pipeline)
    size = len(pipeline.canonical())
    if size > DOCUMENT_BYTES_MAX:
        problems.append(
            Problem.error((), f"the pipeline has {size} bytes; the limit is {DOCUMENT_BYTES_MAX}")
        )
    return problems


def check_meaning(pipeline: Pipeline) -> list[Problem]:
    """Like `check`, but without the size limit."""
    problems = list(_check_ids(pipeline))
    if not problems:
        graph = Graph.of(pipeline)
        problems = [
            *_check_renames(pipeline),
            *_check_edges(pipeline),
            *_check_losses(pipeline),
            *check_canaries(pipeline),
            *_check_idle_keys(pipeline),
            *_check_order(pipeline, graph),
            *check_load_balancing(pipeline),
            *check_shadows(pipeline),
            *_check_shape(pipeline, graph),
        ]
    return problems


def check_configs(document: AnyDocument) -> list[Problem]:
    """Return problems with a document's secrets and with how they are transmitted.

    This check runs only when a document is applied. Documents that are already stored keep running.
    """
    if isinstance(document, ServiceDocument):
        spec = document.spec
        nested = () if spec.connector else nested_keys(spec.config)
        return [
            *(Problem.error(("spec", "config", key), NOT_A_STRING) for key in nested),
            *check_config(spec.config, ("spec", "config")),
            *_check_way(spec),
        ]
    stages = document.stages if isinstance(document, Pipeline) else ()
    return [
        problem
        for index, stage in enumerate(stages)
        for problem in check_config(stage.config or {}, ("spec", "stages", index, "config"))
    ]


def check_stage_config(stage: Stage, index: int, document: ServiceDocument | None) -> list[Problem]:
    """Return the errors in a stage's `config` and `match` that depend on its service document."""
    path: Path = ("spec", "stages", index)
    if stage.connector(document):
        try:
            check_config_size(dict(stage.resolved(document).config))
        except ValueError as error:
            return [Problem.error((*path, "config"), f"with its service document, {error}")]
        return []
    found = [Problem.error((*path, "config", k), NOT_A_STRING) for k in nested_keys(stage.config)]
    if stage.match is not None:
        message = "allowed only for a connector; for another service, set match in its document"
        found.append(Problem.error((*path, "match"), message))
    return found


def _check_way(spec: ServiceSpec) -> Iterator[Problem]:
    """Check the `tls` and `token` of a service against its `endpoint`."""
    if spec.endpoint is None:
        for key, value in (("tls", spec.tls), ("token", spec.token)):
            if value is not None:
                yield Problem.error(("spec", key), NO_ENDPOINT)
    elif spec.tls is not None:
        if (spec.tls.certificate is None) != (spec.tls.key is None):
            yield Problem.error(("spec", "tls"), "certificate and key must be set together")
    elif not is_loopback(spec.endpoint):
        if spec.token is not None:
            yield Problem.error(
                ("spec", "token"), "the token would be sent over the network in plaintext; add tls"
            )
        else:
            yield Problem.warning(("spec", "endpoint"), IN_THE_CLEAR)


def validate(
    pipeline: Pipeline,
    services: Iterable[ServiceTraits],
    documents: Iterable[ServiceDocument],
    names: ServiceNames | None = None,
) -> list[Problem]:
    """Return all problems of a pipeline in a cluster with these services and documents.

    A registered service's own description takes precedence over its document's `declares`. If a
    service has several instances, a capability counts only if all of them declare it.

    Args:
        pipeline: The pipeline to validate.
        services: The registered services, including at least those that the stages use.
        documents: The service documents, including at least those that the stages use.
        names: All service names in the cluster, for "did you mean" suggestions.
    """
    return [*check(pipeline), *check_services(pipeline, services, documents, names)]


def check_services(
    pipeline: Pipeline,
    services: Iterable[ServiceTraits],
    documents: Iterable[ServiceDocument],
    names: ServiceNames | None = None,
) -> list[Problem]:
    """Run the checks of `validate` that depend on cluster state."""
    services, documents = list(services), list(documents)
    known = _Known.of(pipeline.namespace, services, documents)
    names = names or ServiceNames(
        ((one.namespace, one.kind, one.name) for one in services), documents
    )
    problems: list[Problem] = []
    for index, stage in enumerate(pipeline.stages):
        problems += check_stage_config(stage, index, known.document(stage))
        problems += check_version(stage, index, known.document(stage))
        if not known.has(stage):
            problems.append(_absence(pipeline.namespace, stage, index, names))
        problems += _check_promise(pipeline, stage, index, known)
    if pipeline.delivery is Delivery.AT_LEAST_ONCE:
        problems += _check_replayed_state(pipeline, known)
    return problems


def check_promises(
    pipeline: Pipeline,
    services: Iterable[ServiceTraits],
    documents: Iterable[ServiceDocument],
) -> list[Problem]:
    """Return an error for each service that cannot support the delivery guarantee."""
    if pipeline.delivery is Delivery.AT_LEAST_ONCE:
        return []
    known = _Known.of(pipeline.namespace, services, documents)
    return [
        problem
        for index, stage in enumerate(pipeline.stages)
        for problem in _check_promise(pipeline, stage, index, known)
    ]


def _check_ids(pipeline: Pipeline) -> Iterable[Problem]:
    seen: dict[str, int] = {}
    for index, stage in enumerate(pipeline.stages):
        if stage.id in seen:
            message = f"the id {stage.id!r} is already used by stages[{seen[stage.id]}]"
            yield Problem.error(("spec", "stages", index, "id"), message)
        seen.setdefault(stage.id, index)


def _check_renames(pipeline: Pipeline) -> Iterable[Problem]:
    seen: dict[str, str] = {}
    for index, stage in enumerate(pipeline.stages):
        old, path = stage.renamed_from, ("spec", "stages", index, "renamedFrom")
        if old == stage.id:
            yield Problem.error(path, "this is the stage's own id; give its previous id")
        elif old is not None and seen.setdefault(old, stage.id) != stage.id:
            message = f"stage {seen[old]!r} is already renamed from {old!r}; only one stage can be"
            yield Problem.error(path, message)


def _check_edges(pipeline: Pipeline) -> Iterable[Problem]:
    ids = [stage.id for stage in pipeline.stages]
    seen: dict[str, int] = {}
    for index, edge in enumerate(pipeline.edges):
        path: Path = ("spec", "edges", index)
        for key, end in (("from", edge.from_stage), ("to", edge.to_stage)):
            if end not in ids:
                yield Problem.error((*path, key), f"no stage has the id {end!r}", nearest(end, ids))
        if edge.id in seen:
            message = (
                f"edges[{seen[edge.id]}] already connects these stages; combine the conditions "
                "with ||"
            )
            yield Problem.error(path, message)
        seen.setdefault(edge.id, index)
        yield from _check_edge(edge, path)


def _check_edge(edge: Edge, path: Path) -> Iterable[Problem]:
    if edge.when is not None:
        try:
            parse_predicate(edge.when)
        except PredicateError as error:
            yield Problem.error((*path, "when"), str(error))
    if edge.slow is Slow.DROP and not edge.allow_loss:
        yield Problem.error(
            (*path, "slow"), "slow: drop loses records; confirm this with allowLoss: true"
        )
    if edge.allow_loss and edge.slow is not Slow.DROP:
        yield Problem.warning((*path, "allowLoss"), "has no effect without slow: drop")
    if edge.spill is not None and edge.slow is not Slow.SPILL:
        yield Problem.warning((*path, "spill"), "has no effect without slow: spill")
    if edge.dead_letter_after_ms is not None and edge.slow is not Slow.DEAD_LETTER:
        yield Problem.warning((*path, "deadLetterAfter"), "has no effect without slow: dead-letter")


def _check_losses(pipeline: Pipeline) -> Iterable[Problem]:
    """Reject `slow: drop` in an exactly-once pipeline."""
    if pipeline.delivery is not Delivery.EXACTLY_ONCE:
        return
    for index, edge in enumerate(pipeline.edges):
        if edge.slow is Slow.DROP:
            message = "slow: drop loses records, so it cannot be used with exactly-once"
            yield Problem.error(("spec", "edges", index, "slow"), message)


def _check_idle_keys(pipeline: Pipeline) -> Iterable[Problem]:
    """Warn about keys that have an effect only with exactly-once delivery."""
    if pipeline.delivery is Delivery.EXACTLY_ONCE:
        return
    message = "has no effect without delivery: exactly-once"
    if pipeline.spec.max_outage_ms is not None:
        yield Problem.warning(("spec", "maxOutage"), message)
    for index, stage in enumerate(pipeline.stages):
        if stage.abandon_database is not None:
            yield Problem.warning(("spec", "stages", index, "abandonDatabase"), message)


def _check_order(pipeline: Pipeline, graph: Graph) -> Iterable[Problem]:
    """Check that `order: partition` is also set on every upstream edge."""
    for index, edge in enumerate(pipeline.edges):
        if edge.order is not Order.PARTITION:
            continue
        for before in graph.incoming(edge.from_stage):
            if before.order is not Order.PARTITION:
                message = ORDER_IS_LOST.format(of=before.from_stage, to=before.to_stage)
                yield Problem.error(("spec", "edges", index, "order"), message)


def _check_shape(pipeline: Pipeline, graph: Graph) -> Iterable[Problem]:
    kinds = {stage.kind for stage in pipeline.stages}
    for kind in (ServiceKind.SOURCE, ServiceKind.SINK):
        if kind not in kinds:
            yield Problem.error(("spec", "stages"), f"the pipeline has no {kind.lower()} stage")
    cycle = graph.cycle()
    if cycle is not None:
        yield Problem.error(("spec", "edges"), f"the stages form a cycle: {' -> '.join(cycle)}")
    reached = graph.descendants(
        stage.id for stage in pipeline.stages if stage.kind is ServiceKind.SOURCE
    )
    for index, stage in enumerate(pipeline.stages):
        path: Path = ("spec", "stages", index)
        label = f"{stage.kind.lower()} stage {stage.id!r}"
        incoming, outgoing = graph.incoming(stage.id), graph.outgoing(stage.id)
        if stage.kind is ServiceKind.SOURCE:
            if incoming:
                origin = incoming[0].from_stage
                yield Problem.error(
                    path, f"the {label} cannot have an incoming edge, but has one from {origin!r}"
                )
        elif stage.id not in reached and cycle is None:
            yield Problem.error(path, f"the {label} is not reachable from any source")
        if stage.kind is ServiceKind.SINK:
            if outgoing:
                target = outgoing[0].to_stage
                yield Problem.error(
                    path, f"the {label} cannot have an outgoing edge, but has one to {target!r}"
                )
        elif not outgoing:
            yield Problem.error(
                path, f"the {label} has no outgoing edge; connect it to a downstream stage"
            )


class _Known(NamedTuple):
    """The services and service documents of a namespace, by kind and name."""

    offers: Mapping[tuple[ServiceKind, str], list[ServiceTraits]]
    documents: Mapping[tuple[ServiceKind, str], ServiceDocument]

    @classmethod
    def of(
        cls, namespace: str, services: Iterable[ServiceTraits], documents: Iterable[ServiceDocument]
    ) -> "_Known":
        offers: dict[tuple[ServiceKind, str], list[ServiceTraits]] = {}
        for offer in services:
            if offer.namespace == namespace:
                offers.setdefault((offer.kind, offer.name), []).append(offer)
        here = {(d.service_kind, d.name): d for d in documents if d.namespace == namespace}
        return cls(offers, here)

    def has(self, stage: Stage) -> bool:
        """Return whether the stage's service is registered, has a document or is a connector."""
        key = stage.kind, stage.service
        return key in self.offers or key in self.documents or stage.connector() is not None

    def document(self, stage: Stage) -> ServiceDocument | None:
        """Return the stage's service document, or None."""
        return self.documents.get((stage.kind, stage.service))

    def traits(self, pipeline: Pipeline, stage: Stage) -> list[ServiceTraits]:
        """Like `offered`, for the service of a stage."""
        if stage.connector(self.document(stage)):
            return self.offers.get((stage.kind, service_name(pipeline.id, stage.id)), [])
        return self.offered(stage.kind, stage.service)

    def offered(self, kind: ServiceKind, name: str) -> list[ServiceTraits]:
        """Return the traits that a service's instances declare, or else its document."""
        offers = self.offers.get((kind, name))
        if offers:
            return offers
        document = self.documents.get((kind, name))
        declared = document.offer() if document else None
        return [declared] if declared else []


def _service_path(stage: Stage, index: int) -> Path:
    return ("spec", "stages", index, stage.kind.lower())


def _absence(namespace: str, stage: Stage, index: int, names: ServiceNames) -> Problem:
    """Return a warning that a stage's service is missing, with the closest match."""
    wanted = namespace, stage.kind, stage.service
    waits = "the pipeline will wait for it"
    kind, elsewhere = names.other_kind(*wanted), names.elsewhere(*wanted)
    if kind or elsewhere:
        instead = f"a {kind} has that name" if kind else f"there is one in namespace {elsewhere!r}"
        message = f"no {stage.kind} named {stage.service!r} is registered, but {instead}; {waits}"
        return Problem.warning(_service_path(stage, index), message)
    message = f"no {stage.kind} named {stage.service!r} is registered or has a manifest; {waits}"
    return Problem.warning(_service_path(stage, index), message, names.nearest(*wanted))


class _Promise(NamedTuple):
    """A capability that a service must declare for a delivery guarantee."""

    words: str
    attribute: str
    meaning: str


_STABLE_OFFSETS = _Promise(
    "stable offsets",
    "stable_offsets",
    "its positions must be integers that identify the same record on every replay",
)
_PROMISES = {
    (Delivery.EFFECTIVELY_ONCE, ServiceKind.SOURCE): _STABLE_OFFSETS,
    (Delivery.EFFECTIVELY_ONCE, ServiceKind.SINK): _Promise(
        "idempotent",
        "idempotent",
        "writing the same record ID twice must have the same effect as writing it once",
    ),
    (Delivery.EXACTLY_ONCE, ServiceKind.SOURCE): _STABLE_OFFSETS,
    (Delivery.EXACTLY_ONCE, ServiceKind.SINK): _Promise(
        "transactional",
        "transactional",
        "it must commit records together with their deduplication records, as "
        "@sink(database=...) does",
    ),
}


def _check_promise(
    pipeline: Pipeline, stage: Stage, index: int, known: _Known
) -> Iterable[Problem]:
    delivery = pipeline.delivery
    promise = _PROMISES.get((delivery, stage.kind))
    if promise is None:
        return
    offers = known.traits(pipeline, stage)
    path = _service_path(stage, index)
    if connector := stage.connector(known.document(stage)):
        # A connector has no service until its pipeline is applied. The planner checks it then.
        if not all(getattr(offer, promise.attribute) for offer in offers):
            yield Problem.error(
                path,
                f"{delivery.value} requires stage {stage.id!r} to declare {promise.words}, but the "
                f"{connector} connector does not with this config; use at-least-once, or see "
                f"`conveyor connectors describe {connector}` for its guarantee",
            )
        elif delivery is Delivery.EXACTLY_ONCE:
            yield from _check_timeout(pipeline, stage, path, offers)
        return
    needs = (
        f"{delivery.value} requires the {stage.kind} {stage.service!r} to declare {promise.words}"
    )
    if not offers:
        yield Problem.error(
            path,
            f"{needs}, but no instance is running; start the service, or add `declares` to its "
            "manifest",
        )
    elif not all(getattr(offer, promise.attribute) for offer in offers):
        yield Problem.error(
            path,
            f"{needs} ({promise.meaning}), but it does not; use at-least-once or change the "
            "service",
        )
    elif delivery is Delivery.EXACTLY_ONCE:
        yield from _check_timeout(pipeline, stage, path, offers)


def _check_replayed_state(pipeline: Pipeline, known: _Known) -> Iterable[Problem]:
    """Warn of state downstream of a source whose replayed records get new IDs."""
    stateful = {
        stage.id
        for stage in pipeline.stages
        if stage.kind is ServiceKind.TRANSFORM
        and any(offer.transactional for offer in known.traits(pipeline, stage))
    }
    for index, stage in enumerate(pipeline.stages if stateful else ()):
        offers = known.traits(pipeline, stage)
        if stage.kind is not ServiceKind.SOURCE or all(one.stable_offsets for one in offers):
            continue
        if reached := sorted(stateful.intersection(Graph.of(pipeline).descendants([stage.id]))):
            yield Problem.warning(
                _service_path(stage, index),
                f"the source {stage.service!r} has no stable offsets, so after a crash the state of"
                f" {', '.join(map(repr, reached))} can count a record twice, and a stateful filter"
                " can lose a record that is replayed through another partition; declare"
                " stable_offsets if the source can",
            )


def _check_timeout(
    pipeline: Pipeline, stage: Stage, path: Path, offers: Iterable[ServiceTraits]
) -> Iterable[Problem]:
    """Check that prepared transactions outlast the longest allowed outage."""
    kept_ms = min(filter(None, (offer.prepared_timeout_ms for offer in offers)), default=None)
    if kept_ms is None or kept_ms > pipeline.max_outage_ms:
        return
    default = " by default" if pipeline.spec.max_outage_ms is None else ""
    yield Problem.error(
        path,
        f"the destination of the {stage.kind} {stage.service!r} aborts prepared transactions "
        f"after {format_duration(kept_ms)}, but the pipeline must survive an outage of "
        f"{format_duration(pipeline.max_outage_ms)} (maxOutage{default}); raise the destination's "
        f"timeout, set maxOutage below {format_duration(kept_ms)}, or use a sink that commits in "
        "one phase",
    )
