"""A dependency index that finds the pipelines affected by a change.

Besides its own record, a pipeline's plan depends on documents and services by name, on the sidecars
that run its stages, and on names that resemble a missing service. Each such dependency is a
*topic*: a tuple whose first item is its kind. `Topics` maps between topics and pipelines.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Set

from conveyor_registry.model.names import alike

Topic = tuple[str, ...]
_LACKING = "lacking"
COMPARISONS_MAX = 10_000
"""Above this many name comparisons, replanning extra pipelines is cheaper than comparing."""


def service(kind: str, namespace: str, name: str) -> Topic:
    """Return the topic of a service name: its document and the services that match it."""
    return ("service", kind, namespace, name)


def document(kind: str, namespace: str, name: str) -> Topic:
    """Return the topic of a service document alone, which may name a connector."""
    return ("document", kind, namespace, name)


def runs(service_id: str) -> Topic:
    """Return the topic of a registered service that runs an instance."""
    return ("runs", service_id)


def beside(sidecar_id: str) -> Topic:
    """Return the topic of a sidecar that runs an instance or reads a partition."""
    return ("beside", sidecar_id)


def sidecars(namespace: str) -> Topic:
    """Return the topic of all sidecars of a namespace, for static endpoints and connectors."""
    return ("sidecars", namespace)


def named(kind: str, name: str) -> Topic:
    """Return the topic of the services with a kind and name, in any namespace."""
    return ("named", kind, name)


def lacking(kind: str, namespace: str, name: str) -> Topic:
    """Return the topic of a missing service whose name may be misspelled."""
    return (_LACKING, kind, namespace, name)


class Topics:
    """A two-way index between pipelines and the topics that they depend on."""

    def __init__(self) -> None:
        self._pipelines: dict[Topic, set[str]] = {}
        self._topics: dict[str, frozenset[Topic]] = {}
        self._lacking: dict[tuple[str, str], set[Topic]] = defaultdict(set)

    def of(self, topics: Iterable[Topic]) -> set[str]:
        """Return the pipelines that depend on any of these topics."""
        found: set[str] = set()
        for topic in topics:
            found |= self._pipelines.get(topic, frozenset())
        return found

    def lacking(self, kind: str, namespace: str) -> set[str]:
        """Return the pipelines that lack a service of this kind and have no suggestion."""
        return self.of(self._lacking.get((kind, namespace), ()))

    def like(self, kind: str, namespace: str, names: Collection[str]) -> set[str]:
        """Return at least the pipelines whose missing service resembles one of `names`."""
        lacking = self._lacking.get((kind, namespace), ())
        if len(lacking) * len(names) > COMPARISONS_MAX:
            return self.lacking(kind, namespace)
        return self.of(topic for topic in lacking if any(alike(topic[3], one) for one in names))

    def put(self, pipeline_id: str, topics: Collection[Topic]) -> None:
        """Replace the topics that a pipeline depends on."""
        earlier: Set[Topic] = self._topics.get(pipeline_id, frozenset())
        present = frozenset(topics)
        if present == earlier:
            return
        for topic in earlier - present:
            rest = self._pipelines[topic]
            rest.discard(pipeline_id)
            if not rest:
                del self._pipelines[topic]
                if topic[0] == _LACKING:
                    self._lacking[topic[1], topic[2]].discard(topic)
        for topic in present - earlier:
            if topic[0] == _LACKING:
                self._lacking[topic[1], topic[2]].add(topic)
            self._pipelines.setdefault(topic, set()).add(pipeline_id)
        if present:
            self._topics[pipeline_id] = present
        else:
            del self._topics[pipeline_id]
