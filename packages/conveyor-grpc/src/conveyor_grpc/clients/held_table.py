"""Reconstructs a sidecar's routing table from the deltas that the routers send.

The shared part of each delta carries the digests of its base and of its result. If the base is not
the table held here, the client requests a complete table. When it reconnects, to any router, it
sends the digests so that unchanged pipelines are not resent.
"""

from __future__ import annotations

import zlib
from dataclasses import dataclass, field

from conveyor_grpc.errors import FellBehindError
from conveyor_grpc.wire import sidecar_pb2 as wire
from conveyor_grpc.wire import table_pb2


@dataclass(slots=True)
class _HeldPipeline:
    digest: int = 0
    head: table_pb2.TablePipeline = field(default_factory=table_pb2.TablePipeline)
    instances: dict[tuple[str, int], table_pb2.StageInstance] = field(default_factory=dict)
    own: dict[tuple[str, int], table_pb2.StageInstance] = field(default_factory=dict)

    def take(self, shared: table_pb2.SharedDifference) -> None:
        if not shared.upon:
            self.instances = {}
        for name in shared.gone:
            self.instances.pop((name.stage, name.index), None)
        for instance in shared.instances:
            self.instances[instance.stage, instance.index] = instance
        if shared.HasField("head"):
            self.head = shared.head
        self.digest = shared.digest

    def together(self, difference: table_pb2.PipelineDifference) -> table_pb2.TablePipeline:
        """Apply the sidecar's own instances, and return the pipeline's complete table entry."""
        if not difference.own_kept:
            self.own = {(one.stage, one.index): one for one in difference.own}
        instances = self.instances | self.own
        whole = table_pb2.TablePipeline()
        whole.CopyFrom(self.head)
        whole.instances.extend([instances[name] for name in sorted(instances)])
        whole.partitions.extend(difference.partitions)
        return whole


class HeldTable:
    """The routing table of one sidecar. Pass updates to `take` in the order of arrival."""

    def __init__(self) -> None:
        self._held: dict[str, _HeldPipeline] = {}
        self._table = table_pb2.SidecarTable()

    @property
    def known(self) -> list[wire.KnownPipeline]:
        """The pipelines that the next stream does not need to resend."""
        return [
            wire.KnownPipeline(pipeline=name, digest=one.digest) for name, one in self._held.items()
        ]

    def forget(self) -> None:
        """Discard the table, so that the next stream sends all of it."""
        self._held.clear()
        self._table.Clear()

    def take(self, update: wire.TableUpdate, sidecar_id: str) -> None:
        """Apply the update's delta, if it has one, and replace it with the complete table.

        Raises:
            FellBehindError: The delta has a different base. The held table is discarded.
        """
        if not update.HasField("difference"):
            return
        difference = update.difference
        pipelines = {one.pipeline: one for one in self._table.pipelines}
        for name in difference.gone:
            self._held.pop(name, None)
            pipelines.pop(name, None)
        for one in difference.pipelines:
            data = zlib.decompress(one.shared) if one.deflated else one.shared
            shared = table_pb2.SharedDifference.FromString(data)
            held = self._held.setdefault(one.pipeline, _HeldPipeline())
            if shared.upon not in (0, held.digest):
                self.forget()
                raise FellBehindError(
                    f"the table update for {one.pipeline} is based on unknown digest "
                    f"{shared.upon:x}; restart the watch"
                )
            held.take(shared)
            pipelines[one.pipeline] = held.together(one)
        self._table = table_pb2.SidecarTable(
            revision=update.revision,
            sidecar_id=sidecar_id,
            boot_id=difference.boot_id,
            pipelines=[pipelines[name] for name in sorted(pipelines)],
        )
        update.ClearField("difference")
        update.table.CopyFrom(self._table)
