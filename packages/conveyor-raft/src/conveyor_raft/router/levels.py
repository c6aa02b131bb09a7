"""At which level each command, field and table came: what a router must know to read it.

What for: a router stops at a command that it cannot read. While routers of two releases form one
cluster, the leader therefore proposes only what all members know. A release knows everything up to
its `NEWEST` level and tells it to the others; level 1 is the first release, which tells nothing.

To add a command: its class and its rule as ever, and a line in `COMMANDS` with the level after that
of the latest release (all that is added between two releases shares a level). Propose it by
`ControlPlane.propose`, which refuses while a member does not know it, and says which.

To add a field to a command, or to what a command is made of: a default that is false (empty, 0,
None), and a line in `COMMAND_FIELDS`. To add a table or a field of a record: a line in `TABLES` or
`RECORD_FIELDS`. At its default a later field is left out of the log and of snapshots, and so is an
empty later table: who goes back to an earlier release can, as long as nothing new was used.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

FIRST = 1

COMMANDS: Mapping[str, int] = {
    "noop": 1,
    "register_service": 1,
    "deregister_service": 1,
    "update_service_health": 1,
    "register_sidecar": 1,
    "deregister_sidecar": 1,
    "drain_sidecar": 1,
    "update_sidecar_health": 1,
    "renew_lease": 1,
    "update_sidecar_heartbeat": 1,
    "renew_leases": 1,
    "expire_services": 1,
    "expire_sidecars": 1,
    "put_manifest": 1,
    "delete_manifest": 1,
    "create_pipeline": 1,
    "update_pipeline": 1,
    "delete_pipeline": 1,
    "purge_pipeline": 1,
    "enable_pipeline": 1,
    "disable_pipeline": 1,
    "set_pipeline_phase": 1,
    "assign_pipeline": 1,
    "revoke_pipeline": 1,
    "assign_source_partitions": 1,
    "revoke_source_partitions": 1,
    "seek_partitions": 1,
    "quarantine_records": 1,
    "release_records": 1,
    "commit_positions": 1,
    "join_group": 1,
    "leave_group": 1,
    "assign_partitions": 1,
    "commit_group_offset": 1,
    "commit_source_offset": 1,
    "advance_watermark": 1,
    "save_service_checkpoint": 1,
    "batch": 1,
    "batch_part": 2,
    "create_join_token": 2,
    "use_join_token": 2,
    "delete_join_token": 2,
    "revoke_identity": 2,
    "set_stage_databases": 2,
    "set_stage_storage": 3,
}
"""By the command's `kind`."""

COMMAND_FIELDS: Mapping[str, int] = {
    "register_sidecar.worker_of": 2,
    "register_sidecar.services.prepared_timeout_ms": 2,
    "register_service.prepared_timeout_ms": 2,
    "register_sidecar.services.database": 2,
    "register_service.database": 2,
    "register_sidecar.services.no_partitions": 3,
    "register_service.no_partitions": 3,
    "put_manifest.document_kind=Namespace": 2,
    "delete_manifest.document_kind=Namespace": 2,
}
"""Fields that came after their command: ``register_sidecar.labels``, or within the parts of a list
``register_sidecar.services.push``. A value that came later to an old field:
``update_sidecar_health.health=Degraded``.
"""

MANY_PARTITIONS = 2
"""More than `FIRST_PARTITIONS_MAX` partitions of a stage, a service or a consumer group."""
FIRST_PARTITIONS_MAX = 4_096

SERVICE_KEYS: Mapping[str, int] = {
    "tls": 2,
    "token": 2,
    "declares.transactional": 2,
    "declares.preparedTimeout": 2,
}
"""Keys in the `spec` of a service's document that came later, or in its `declares`. A router that
cannot read the document would give its stages to whatever else has the service's name."""

STAGE_KEYS: Mapping[str, int] = {"renamedFrom": 3}
"""Later keys of a pipeline's stages. A router that cannot read the document does not run it."""

TABLES: Mapping[str, int] = {"waiting_parts": 2, "join_tokens": 2, "revoked": 2}
"""Tables of the state that the first release does not have."""

RECORD_FIELDS: Mapping[str, int] = {
    "sidecars.worker_of": 2,
    "manifests.kind=Namespace": 2,
    "services.prepared_timeout_ms": 2,
    "services.database": 2,
    "services.no_partitions": 3,
    "pipelines.databases": 2,
    "pipelines.storage_ids": 3,
}
"""Fields that came after their record, by table: ``sidecars.labels``."""

NEWEST = max(
    MANY_PARTITIONS,
    *COMMANDS.values(),
    *COMMAND_FIELDS.values(),
    *SERVICE_KEYS.values(),
    *STAGE_KEYS.values(),
    *TABLES.values(),
    *RECORD_FIELDS.values(),
)
"""What this release knows."""


def later_fields(table: Mapping[str, int], owner: str) -> list[tuple[str, int]]:
    """Return the fields that came later to a command or a record, each with its level."""
    start = f"{owner}."
    return [(name[len(start) :], level) for name, level in table.items() if name.startswith(start)]


def level_of_fields(part: Any, fields: Iterable[tuple[str, int]]) -> int:
    """Return the level of the later fields that an object uses; `FIRST` if none."""
    return max([FIRST, *(level for field, level in fields if _uses(part, field))])


def leave_out_unused(data: dict[str, Any], fields: Iterable[tuple[str, int]]) -> None:
    """Remove later fields that are at their defaults from what shall be JSON."""
    for field, _ in fields:
        if "=" not in field:
            _leave_out(data, field)


def _uses(part: Any, field: str) -> bool:
    name, inner, rest = field.partition(".")
    if inner:
        return any(_uses(one, rest) for one in getattr(part, name))
    name, _, value = name.partition("=")
    return getattr(part, name) == value if value else bool(getattr(part, name))


def _leave_out(data: dict[str, Any], field: str) -> None:
    name, inner, rest = field.partition(".")
    if inner:
        for one in data[name]:
            _leave_out(one, rest)
    elif not data[name]:
        del data[name]
