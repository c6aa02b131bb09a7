"""The directed graph of a pipeline's stages, which must be acyclic.

Traversals are deterministic. Ties are broken by document order, so every process traverses a
pipeline in the same way.
"""

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from conveyor_registry.model.pipeline import Edge, Pipeline


class Graph:
    """Stages and edges, indexed by both endpoints.

    Edges that refer to an unknown stage are ignored; validation reports them.
    """

    def __init__(self, stages: Sequence[str], edges: Iterable["Edge"]) -> None:
        self.stages = tuple(dict.fromkeys(stages))
        outgoing: dict[str, list[Edge]] = {stage: [] for stage in self.stages}
        incoming: dict[str, list[Edge]] = {stage: [] for stage in self.stages}
        for edge in edges:
            if edge.from_stage in outgoing and edge.to_stage in incoming:
                outgoing[edge.from_stage].append(edge)
                incoming[edge.to_stage].append(edge)
        self._outgoing = {stage: tuple(found) for stage, found in outgoing.items()}
        self._incoming = {stage: tuple(found) for stage, found in incoming.items()}

    @classmethod
    def of(cls, pipeline: "Pipeline") -> "Graph":
        """Build the graph of a pipeline."""
        return cls([stage.id for stage in pipeline.stages], pipeline.edges)

    def outgoing(self, stage: str) -> tuple["Edge", ...]:
        """Return the edges that leave a stage. Several edges form a fan-out."""
        return self._outgoing[stage]

    def incoming(self, stage: str) -> tuple["Edge", ...]:
        """Return the edges that enter a stage. Several edges form a fan-in."""
        return self._incoming[stage]

    def order(self) -> tuple[str, ...]:
        """Return the stages in topological order (Kahn's algorithm).

        Raises:
            ValueError: The graph has a cycle. The message lists its stages.
        """
        waiting = {stage: len(self._incoming[stage]) for stage in self.stages}
        ordered: list[str] = []
        while len(ordered) < len(self.stages):
            ready = next((stage for stage, count in waiting.items() if count == 0), None)
            if ready is None:
                raise ValueError(f"cycle: {' -> '.join(self.cycle() or ())}")
            del waiting[ready]
            ordered.append(ready)
            for edge in self._outgoing[ready]:
                waiting[edge.to_stage] -= 1
        return tuple(ordered)

    def cycle(self) -> tuple[str, ...] | None:
        """Return a cycle as a path that starts and ends at the same stage, or None."""
        finished: set[str] = set()
        for start in self.stages:
            found = self._cycle_from(start, finished)
            if found is not None:
                return found
        return None

    def _cycle_from(self, start: str, finished: set[str]) -> tuple[str, ...] | None:
        path: list[str] = []
        walks = [iter((start,))]
        while walks:
            stage = next(walks[-1], None)
            if stage is None:
                walks.pop()
                if path:
                    finished.add(path.pop())
            elif stage in path:
                return (*path[path.index(stage) :], stage)
            elif stage not in finished:
                path.append(stage)
                walks.append(iter(tuple(edge.to_stage for edge in self._outgoing[stage])))
        return None

    def descendants(self, stages: Iterable[str]) -> frozenset[str]:
        """Return the given stages and all stages downstream of them."""
        return self._closure(
            stages, {s: [e.to_stage for e in self._outgoing[s]] for s in self.stages}
        )

    def ancestors(self, stages: Iterable[str]) -> frozenset[str]:
        """Return the given stages and all stages upstream of them."""
        return self._closure(
            stages, {s: [e.from_stage for e in self._incoming[s]] for s in self.stages}
        )

    @staticmethod
    def _closure(start: Iterable[str], following: dict[str, list[str]]) -> frozenset[str]:
        seen = set(start)
        pending = list(seen)
        while pending:
            for stage in following[pending.pop()]:
                if stage not in seen:
                    seen.add(stage)
                    pending.append(stage)
        return frozenset(seen)
