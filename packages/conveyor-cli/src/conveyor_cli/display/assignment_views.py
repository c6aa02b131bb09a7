"""Fetch and render the assignments and positions of pipelines."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.wire import table_pb2
from conveyor_operations.overview.figures import Data, age_of, health_word, iso_of
from conveyor_operations.overview.listing import pipeline_statuses
from conveyor_operations.pipelines.positions import position_text


@dataclass(frozen=True, slots=True)
class Assignment:
    """One instance of a stage, with the sidecar and service that run it."""

    pipeline: str
    stage: str
    kind: str
    instance: table_pb2.StageInstance
    partitions: int


async def assignments(client: RouterAdminClient, namespace: str, name: str) -> list[Any]:
    """Fetch the instances of every stage of the selected pipelines."""
    return [
        Assignment(status.pipeline, stage.stage, stage.kind, held.instance, held.partitions)
        for status in await pipeline_statuses(client, namespace, name)
        for stage in status.stages
        for held in stage.instances
    ]


def assignment_row(held: Assignment, now: float) -> Sequence[object]:
    """Return the table row for an assignment."""
    instance = held.instance
    return (
        held.pipeline,
        held.stage,
        held.kind,
        instance.index,
        instance.sidecar_id,
        instance.service_id,
        instance.term,
        held.partitions if held.kind == "Source" else "",
        health_word(instance.health),
    )


def assignment_data(held: Assignment) -> Data:
    """Return an assignment for JSON and YAML output."""
    instance = held.instance
    return {
        "kind": "Assignment",
        "pipeline": held.pipeline,
        "stage": held.stage,
        "stage_kind": held.kind,
        "instance": instance.index,
        "term": instance.term,
        "sidecar": instance.sidecar_id,
        "boot_id": instance.boot_id,
        "sidecar_endpoint": instance.sidecar_endpoint,
        "service": instance.service_id,
        "service_endpoint": instance.service_endpoint,
        "health": health_word(instance.health),
        "partitions": held.partitions,
    }


async def positions(client: RouterAdminClient, namespace: str, name: str) -> list[Any]:
    """Fetch the position of every partition of the selected pipelines."""
    statuses = await pipeline_statuses(client, namespace, name)
    return [position for status in statuses for position in status.positions]


def position_row(position: Any, now: float) -> Sequence[object]:
    """Return the table row for a position."""
    return (
        position.pipeline,
        position.stage,
        position.partition,
        position.ordinal,
        position_text(position),
        position.term,
        "yes" if position.finished else "no",
        age_of(position.committed_at, now),
    )


def position_data(position: Any) -> Data:
    """Return a position for JSON and YAML output, in the notation of `conveyor seek --to`."""
    return {
        "kind": "Position",
        "pipeline": position.pipeline,
        "stage": position.stage,
        "partition": position.partition,
        "term": position.term,
        "ordinal": position.ordinal,
        "position": position_text(position) if position.HasField("position") else None,
        "finished": position.finished,
        "committed_at": iso_of(position.committed_at),
    }
