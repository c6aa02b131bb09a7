"""Map the stages of a new document to the current ones, and build the storage commands.

See `conveyor_registry.model.storage_ids` for the definition of a storage ID.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator, Mapping

from conveyor_raft.router import (
    PartitionSeek,
    PipelineRecord,
    RouterCommand,
    RouterState,
    SidecarRecord,
)
from conveyor_raft.router.commands import SingleCommand
from conveyor_registry.core.matching import parsed_pipeline
from conveyor_registry.core.stage_databases import recording, seen_key
from conveyor_registry.model import DocumentRefused, Pipeline, ServiceKind
from conveyor_registry.model.storage_ids import after_reset, storage_id, unused

_EARLIER_RELEASES = ("0.1.", "0.2.")
"""Versions of sidecars that know neither storage IDs nor connectors."""
_NAMED_MAX = 3


def pending_renames(before: Pipeline, after: Pipeline) -> dict[str, str]:
    """Return the previous ID, by the new one, of each stage that `after` renames.

    A `renamedFrom` that the recorded document already has was carried out then. It must not act
    again: it would undo a swap, or take over a new stage that reuses the old ID.
    """
    recorded = {stage.id: stage.renamed_from for stage in before.stages}
    asked = {
        stage.id: stage.renamed_from
        for stage in after.stages
        if stage.renamed_from is not None and stage.renamed_from in recorded
    }
    pending = {new: old for new, old in asked.items() if recorded.get(new) != old}
    # A stage that is itself renamed away frees its ID, so the same key there is a new rename.
    while more := {
        new: old for new, old in asked.items() if new not in pending and new in pending.values()
    }:
        pending |= more
    return pending


def predecessors(before: Pipeline, after: Pipeline, renames: Mapping[str, str]) -> dict[str, str]:
    """Return the previous ID of each stage of `after` that continues a stage of `before`."""
    kinds, taken = {stage.id: stage.kind for stage in before.stages}, set(renames.values())
    return {
        stage.id: renames.get(stage.id, stage.id)
        for stage in after.stages
        if stage.id in renames or (kinds.get(stage.id) is stage.kind and stage.id not in taken)
    }


def storage_commands(
    state: RouterState,
    record: PipelineRecord,
    renames: Mapping[str, str],
    resets: Collection[str],
) -> Iterator[SingleCommand]:
    """Yield the commands that rename stages and discard data, to precede the new document.

    Args:
        state: The replicated state.
        record: The current pipeline record.
        renames: The previous ID of each renamed stage, by its new ID.
        resets: The current stages whose state or positions are discarded.
    """
    ids, revision = record.storage_ids, state.revision + 1
    changed: dict[str, str] = {}
    for stage in parsed_pipeline(record.manifest).stages:
        if stage.id not in resets:
            continue
        if stage.kind is ServiceKind.TRANSFORM:
            changed[stage.id] = after_reset(ids, stage.id, revision)
        elif stage.kind is ServiceKind.SOURCE:
            rows = state.partitions_of(record.pipeline_id, stage.id)
            yield RouterCommand.SeekPartitions(
                pipeline_id=record.pipeline_id,
                stage=stage.id,
                partitions=tuple(PartitionSeek(partition=row.partition) for row in rows),
            )
    carried = {new: storage_id({**ids, **changed}, old) for new, old in renames.items()}
    changed |= {old: unused(old, revision) for old in renames.values()} | carried
    if changed:
        yield RouterCommand.SetStageStorage(
            pipeline_id=record.pipeline_id,
            expected_version=record.version,
            storage_ids=changed,
            renames={old: new for new, old in renames.items()},
        )
    # A connector's state file is named after its storage ID, so a reset gives it a new database.
    kept = {
        k: one for k, one in record.databases.items() if k not in resets or k not in record.hosts
    }
    if renames or kept != record.databases:
        yield from recording(record, _renamed_databases(kept, renames))


def _renamed_databases(databases: Mapping[str, str], renames: Mapping[str, str]) -> dict[str, str]:
    keys = {**renames, **{seen_key(new): seen_key(old) for new, old in renames.items()}}
    return {
        **databases,
        **dict.fromkeys(keys.values(), ""),
        **{new: databases.get(old, "") for new, old in keys.items()},
    }


def storage_ids_in_use(record: PipelineRecord) -> dict[str, str]:
    """Return the storage IDs of the pipeline's current stages, where they differ from the IDs."""
    if not record.storage_ids:
        return {}
    try:
        stages = parsed_pipeline(record.manifest).stages
    except DocumentRefused:
        return dict(record.storage_ids)
    return {one.id: record.storage_ids[one.id] for one in stages if one.id in record.storage_ids}


def manifest_for_sidecars(record: PipelineRecord) -> bytes:
    """Return the document for a sidecar's table.

    A sidecar before 0.3.0 ignores storage IDs, and would run a renamed stage with an empty state.
    It does not run a document that has `renamedFrom`, so every stage with a storage ID gets one.
    It would also reject `checkpoints`, which only routers need, so that key is removed.
    """
    in_use = storage_ids_in_use(record)
    if not in_use and b'"checkpoints"' not in record.manifest:
        return record.manifest
    document = json.loads(record.manifest)
    document["spec"].pop("checkpoints", None)
    for stage in document["spec"]["stages"]:
        if stage["id"] in in_use:
            stage.setdefault("renamedFrom", stage["id"])
    return json.dumps(document, sort_keys=True, separators=(",", ":"), ensure_ascii=False).encode()


def is_outdated(sidecar: SidecarRecord) -> bool:
    """Return whether a sidecar runs a release before 0.3.0."""
    return sidecar.version.startswith(_EARLIER_RELEASES)


def outdated_sidecars(state: RouterState, namespace: str) -> str:
    """Return why stages in a namespace cannot be renamed or reset yet, or `""`."""
    old = sorted(
        one.sidecar_id
        for one in state.sidecars.values()
        if one.namespace == namespace and is_outdated(one)
    )
    if not old:
        return ""
    more = f" and {len(old) - _NAMED_MAX} more" if len(old) > _NAMED_MAX else ""
    return (
        "renaming a stage or resetting its state needs sidecars of release 0.3.0 or later; upgrade"
        f" {', '.join(old[:_NAMED_MAX])}{more} first"
    )
