"""Namespace resource usage and quota enforcement.

Without quotas, one namespace could fill the routers' memory or log for all others. A cluster
operator sets limits with a Namespace document, and the leader checks them before it proposes a
command.

A quota only prevents growth. Existing resources stay and can be changed even if the quota is
lowered later, and a known sidecar can always register again.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping
from functools import lru_cache

from conveyor_raft.router import RouterState
from conveyor_registry.model.names import DEFAULT_NAMESPACE
from conveyor_registry.model.namespace import NamespaceDocument, Quota
from conveyor_registry.model.problem import DocumentRefused

KIND = "Namespace"
THINGS = ("pipelines", "sidecars", "services", "groups", "documents")
"""The limited resources, named by their quota keys."""

Use = Counter[str]
"""The usage of each resource in `THINGS`. Documents are counted in bytes."""


def uses_of(state: RouterState) -> dict[str, Use]:
    """Return the resource usage of each namespace."""
    uses: defaultdict[str, Use] = defaultdict(Counter)
    for pipeline in state.pipelines.values():
        use = uses[pipeline.pipeline_id.partition("/")[0]]
        use["pipelines"] += 1
        use["documents"] += len(pipeline.manifest)
    for document in state.manifests.values():
        if document.kind == KIND:
            uses[document.name]["documents"] += 0
        else:
            uses[document.namespace]["documents"] += len(document.document)
    for sidecar in state.sidecars.values():
        uses[sidecar.namespace]["sidecars"] += 1
    for service in state.services.values():
        uses[service.namespace]["services"] += 1
    for group in state.groups.values():
        uses[group.namespace or DEFAULT_NAMESPACE]["groups"] += 1
    return dict(uses)


@lru_cache(maxsize=1_024)
def _quota_in(document: bytes) -> Quota:
    try:
        return NamespaceDocument.parse(document).spec.quota
    except DocumentRefused:  # Written by a newer release, and only that release can lead now.
        return Quota()


class Quotas:
    """Checks the quotas of a state, accumulating usage across a batch of requests."""

    def __init__(self, state: RouterState) -> None:
        """Read the quotas. Usage is computed only when a quota applies."""
        self._state = state
        self._quotas = {
            record.name: _quota_in(record.document)
            for record in state.manifests.values()
            if record.kind == KIND
        }
        self._uses: dict[str, Use] | None = None

    def __bool__(self) -> bool:
        """Return whether any namespace has a quota."""
        return bool(self._quotas)

    def replace(self, namespace: str, quota: Quota) -> None:
        """Use a new quota that will be committed together with the following requests."""
        self._quotas[namespace] = quota

    def take(self, namespace: str, more: Mapping[str, int]) -> str:
        """Reserve resources and return `""`, or reserve nothing and return the reason."""
        quota = self._quotas.get(namespace)
        if quota is None:
            return ""
        if self._uses is None:
            self._uses = uses_of(self._state)
        use = self._uses.setdefault(namespace, Counter())
        for thing in THINGS:
            bound, added = getattr(quota, thing), more.get(thing, 0)
            if bound is not None and added > 0 and use[thing] + added > bound:
                return _refusal(namespace, thing, use[thing], added, bound)
        for thing, added in more.items():
            use[thing] += added
        return ""


def _refusal(namespace: str, thing: str, used: int, added: int, bound: int) -> str:
    what = "bytes of documents" if thing == "documents" else thing
    return (
        f"{what} in the namespace {namespace}: {used:,} of at most {bound:,}, so there is no room "
        f"for {added:,} more; delete some, or ask a cluster operator for a larger quota"
    )
