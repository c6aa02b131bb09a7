"""Convert the routers' documents to catalog entries and back.

Pipelines and service documents are saved as soon as they change, much more often than the whole
state. `put_documents` brings an older backup of the state up to date with them.

Each document has an entry named `KIND/NAMESPACE/NAME`, which contains one line of JSON metadata
followed by the document. Each pipeline also has an entry `Instances/NAMESPACE/NAME` with the
assignment of its stages.

This module performs no I/O.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, cast

from conveyor_control.core.json_object import JsonObject
from conveyor_control.errors import UnreadableObject
from conveyor_raft.errors import CommandRejected
from conveyor_raft.router import (
    InstanceAssignment,
    ManifestRecord,
    PipelineRecord,
    RouterCommand,
    RouterState,
    StageSlot,
)
from conveyor_raft.router.apply import apply_command
from conveyor_raft.router.history import Subject
from conveyor_raft.router.keys import ManifestKey, Table
from conveyor_raft.router.outcome import Moment

_encoded = json.JSONEncoder(sort_keys=True, separators=(",", ":")).encode
Applied = PipelineRecord | ManifestRecord | Sequence[InstanceAssignment]
"""The replicated records that one catalog entry represents."""


def applied_to(
    state: RouterState, touched: Iterable[Subject] | None = None
) -> dict[str, Applied | None]:
    """Return the records for the touched keys by entry name, with None for deleted ones.

    Without `touched`, all records are returned. The records are immutable, so they remain valid
    when the state changes.
    """
    if touched is None:
        manifests = [(Table.MANIFESTS, key) for key in state.manifests]
        touched = [*manifests, *((Table.PIPELINES, key) for key in state.pipelines)]
    found: dict[str, Applied | None] = {}
    for table, key in touched:
        if table is Table.MANIFESTS:
            found["/".join(map(str, key))] = state.manifests.get(cast(ManifestKey, key))
        elif table is Table.PIPELINES:
            pipeline = state.pipelines.get(str(key))
            if pipeline is not None and pipeline.deleting:
                pipeline = None
            found[f"Pipeline/{key}"] = pipeline
            found[f"Instances/{key}"] = (pipeline and state.instances_of(str(key))) or None
    return found


def entry_text(applied: Applied) -> str:
    """Serialise records as the text of a catalog entry."""
    if isinstance(applied, PipelineRecord):
        facts = {"created_ms": applied.created_ms, "enabled": applied.enabled}
        return _with_facts(applied.manifest, digest=applied.digest, **facts)
    if isinstance(applied, ManifestRecord):
        return _with_facts(applied.document, digest=applied.digest)
    rows = [
        {
            "stage": row.stage,
            "index": row.index,
            "sidecar": row.sidecar_id,
            "service": row.service_id,
            "endpoint": "" if row.service_id else row.endpoint,
        }
        for row in applied
    ]
    return _encoded({"instances": rows})


def put_documents(state: RouterState, entries: Mapping[str, str], moment: Moment) -> None:
    """Replace a state's documents with the entries, and restore their stage assignments.

    Assignments are restored only for sidecars and services that the state knows. Source positions
    are kept, unless the pipeline was deleted or replaced by another with the same name.

    Raises:
        UnreadableObject: An entry is invalid. The state must then be discarded.
    """
    for key in [key for key in state.manifests if "/".join(key) not in entries]:
        command = {"document_kind": key[0], "namespace": key[1], "name": key[2]}
        apply_command(state, RouterCommand.DeleteManifest(**command), moment)
    for old in list(state.pipelines.values()):
        name = f"Pipeline/{old.pipeline_id}"
        if name not in entries or _facts(name, entries[name])[0] != old.created_ms:
            _purge(state, old.pipeline_id, moment)
    for name, text in entries.items():
        if not name.startswith("Instances/"):
            _put_document(state, name, text, moment)
    for pipeline_id in state.pipelines:
        name = f"Instances/{pipeline_id}"
        _put_instances(state, pipeline_id, JsonObject(entries.get(name, "{}"), name), moment)


def _with_facts(document: bytes, **facts: Any) -> str:
    return f"{_encoded(facts)}\n{document.decode(errors='surrogateescape')}"


def _facts(name: str, text: str) -> tuple[int, bool, str, bytes]:
    """Parse an entry into creation time, enabled flag, digest and document."""
    head, _, document = text.partition("\n")
    facts = JsonObject(head, name)
    return (
        facts.integer("created_ms", 0),
        facts.flag("enabled", True),
        facts.text("digest"),
        document.encode(errors="surrogateescape"),
    )


def _purge(state: RouterState, pipeline_id: str, moment: Moment) -> None:
    """Remove a pipeline and all its replicated state."""
    of = {"pipeline_id": pipeline_id}
    for sidecar_id in sorted({row.sidecar_id for row in state.instances_of(pipeline_id)}):
        apply_command(state, RouterCommand.RevokePipeline(**of, sidecar_id=sidecar_id), moment)
    apply_command(state, RouterCommand.DeletePipeline(**of), moment)
    apply_command(state, RouterCommand.PurgePipeline(**of), moment)


def _put_document(state: RouterState, name: str, text: str, moment: Moment) -> None:
    kind, _, key = name.partition("/")
    created_ms, enabled, digest, document = _facts(name, text)
    try:
        if kind == "Pipeline":
            known = key in state.pipelines
            if not known and created_ms:  # Its sinks key their deduplication on this time.
                moment = replace(moment, timestamp_ms=created_ms)
            put = RouterCommand.UpdatePipeline if known else RouterCommand.CreatePipeline
            command: RouterCommand = put(
                pipeline_id=key, manifest=document, digest=digest, enabled=enabled
            )
        else:
            namespace, _, plain = key.partition("/")
            command = RouterCommand.PutManifest(
                document_kind=kind,
                namespace=namespace,
                name=plain,
                document=document,
                digest=digest,
            )
        apply_command(state, command, moment)
    except (ValueError, CommandRejected) as error:
        raise UnreadableObject(f"{name} is not a valid router document: {error}") from error


def _put_instances(state: RouterState, pipeline_id: str, saved: JsonObject, moment: Moment) -> None:
    """Restore stages to their saved owners where known. The planner assigns the rest."""
    rows = [JsonObject(json.dumps(row), saved.where) for row in saved.items("instances")]
    wanted = {(row.text("stage"), row.integer("index")): row for row in rows}
    for old in state.instances_of(pipeline_id):
        if (old.stage, old.index) not in wanted:
            slot = StageSlot(stage=old.stage, index=old.index)
            revoke = RouterCommand.RevokePipeline(
                pipeline_id=pipeline_id, sidecar_id=old.sidecar_id, stages=(slot,)
            )
            apply_command(state, revoke, moment)
    for (stage, index), row in wanted.items():
        with suppress(ValueError, CommandRejected):  # The owner registered after the backup.
            slot = StageSlot(
                stage=stage,
                index=index,
                service_id=row.text("service"),
                endpoint=row.text("endpoint"),
            )
            assign = RouterCommand.AssignPipeline(
                pipeline_id=pipeline_id, sidecar_id=row.text("sidecar"), stages=(slot,)
            )
            apply_command(state, assign, moment)
