"""An index of a cluster's service names, for "did you mean" suggestions.

Build it once and query it for many pipelines. Results are cached, so a thousand pipelines that wait
for the same service cost one search.
"""

from collections import defaultdict
from collections.abc import Iterable
from typing import TYPE_CHECKING

from conveyor_registry.model.names import nearest
from conveyor_registry.model.service_kind import ServiceKind

if TYPE_CHECKING:
    from conveyor_registry.model.service import ServiceDocument

SOUGHT_MAX = 256
"""The maximum number of names to search for. Further names get no suggestion."""


class ServiceNames:
    """Service names by namespace and kind. Not thread-safe."""

    def __init__(
        self,
        registered: Iterable[tuple[str, ServiceKind, str]] = (),
        documents: Iterable["ServiceDocument"] = (),
    ) -> None:
        """Index registered services, as `(namespace, kind, name)`, and service documents."""
        self._names: defaultdict[tuple[str, ServiceKind], set[str]] = defaultdict(set)
        self._homes: defaultdict[tuple[ServiceKind, str], dict[str, None]] = defaultdict(dict)
        self._found: dict[tuple[str, ServiceKind, str], str | None] = {}
        for namespace, kind, name in registered:
            self._names[namespace, kind].add(name)
            self._homes[kind, name][namespace] = None
        for document in documents:
            self._names[document.namespace, document.service_kind].add(document.name)

    def other_kind(self, namespace: str, kind: ServiceKind, name: str) -> ServiceKind | None:
        """Return the kind of a service that has this name but another kind, or None."""
        others = (one for one in ServiceKind if one is not kind)
        return next((one for one in others if name in self._names.get((namespace, one), ())), None)

    def elsewhere(self, namespace: str, kind: ServiceKind, name: str) -> str | None:
        """Return another namespace in which this service is registered, or None."""
        homes = self._homes.get((kind, name), ())
        return next((other for other in homes if other != namespace), None)

    def nearest(self, namespace: str, kind: ServiceKind, name: str) -> str | None:
        """Return the most similar service name of this kind and namespace, or None."""
        key = namespace, kind, name
        if key not in self._found:
            if len(self._found) >= SOUGHT_MAX:
                return None
            self._found[key] = nearest(name, self._names.get((namespace, kind), set()) - {name})
        return self._found[key]
