"""Feature levels: the level that a router needs to read each command, field and table.

A router stops at a command that it cannot read. During a rolling upgrade, the leader therefore
proposes only what all members support. Each release supports everything up to its `NEWEST` level
and reports that to the others. The first release is level 1 and reports nothing.

To add a command, write its class and its rule, and add it to `COMMANDS` with the level after that
of the latest release. Everything added between two releases shares one level. Propose it through
`ControlPlane.propose`, which rejects it while a member does not support it and names that member.

To add a field to a command or one of its parts, give it a falsy default (empty, 0 or None) and add
it to `COMMAND_FIELDS`. Add a new table to `TABLES`, and a new record field to `RECORD_FIELDS`.
Newer fields at their defaults and empty newer tables are omitted from the log and from snapshots,
so a downgrade is possible as long as nothing new was used.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

FIRST = 1
CONNECTORS = 3
"""The level of connectors, and of the service traits that were added with them."""
CONNECTOR_TRAITS = (
    "origin",
    "hears_early",
    "hears_of_end",
    "needs_order",
    "needs_partition_order",
    "needs_stable_offsets",
    "config_digest",
    "problem",
    "database_problem",
    "uses_local_paths",
    "takes_ticks",
)
"""Those traits, as fields of `ServiceOffer` and `ServiceRecord`."""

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
    "set_stage_canaries": 3,
    "commit_group_offsets": 3,
    "reset_group_offsets": 3,
    "set_stage_hosts": CONNECTORS,
    "set_stage_origins": CONNECTORS,
}
"""The level of each command, by its `kind`."""

COMMAND_FIELDS: Mapping[str, int] = {
    "register_sidecar.worker_of": 2,
    "register_sidecar.services.prepared_timeout_ms": 2,
    "register_service.prepared_timeout_ms": 2,
    "register_sidecar.services.database": 2,
    "register_service.database": 2,
    "register_sidecar.services.no_partitions": 3,
    "register_service.no_partitions": 3,
    "register_sidecar.services.accepts_tables": 3,
    "register_service.accepts_tables": 3,
    "register_sidecar.host": CONNECTORS,
    **{f"register_sidecar.services.{trait}": CONNECTORS for trait in CONNECTOR_TRAITS},
    **{f"register_service.{trait}": CONNECTORS for trait in CONNECTOR_TRAITS},
    "join_group.lease_ms": 3,
    "join_group.revoke_timeout_ms": 3,
    "assign_partitions.released_by": 3,
    "assign_partitions.assignments.revoking": 3,
    "commit_positions.commits.cuts": 3,
    "commit_positions.commits.cut_horizon": 3,
    "put_manifest.document_kind=Namespace": 2,
    "delete_manifest.document_kind=Namespace": 2,
}
"""The fields that were added after their command.

A key has the form `register_sidecar.labels`, or `register_sidecar.services.push` for a field of
list items, or `update_sidecar_health.health=Degraded` for a new value of an existing field.
"""

MANY_PARTITIONS = 2
"""The level that allows more than `FIRST_PARTITIONS_MAX` partitions."""
FIRST_PARTITIONS_MAX = 4_096

SERVICE_KEYS: Mapping[str, int] = {
    "tls": 2,
    "token": 2,
    "declares.transactional": 2,
    "declares.preparedTimeout": 2,
    "connector": CONNECTORS,
}
"""The keys that were added to the `spec` or `declares` of a service's manifest.

A router that cannot read the manifest would assign its stages to any service with that name.
"""

STAGE_KEYS: Mapping[str, int] = {
    "renamedFrom": 3,
    "circuitBreaker": 3,
    "retryBudget": 3,
    "slowStart": 3,
    "version": 3,
    "canary": 3,
    "shadow": 3,
    "autoscale": 3,
    "rebalance": 3,
    "rateLimit": 3,
    "rateLimitGroup": 3,
    "loadBalancing": 3,
    "match": CONNECTORS,
}
"""The keys that were added to stages. A router does not run a manifest it cannot read."""

PIPELINE_KEYS: Mapping[str, int] = {"checkpoints": 3}
"""The keys that were added to the `spec` of a pipeline."""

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
    "pipelines.canaries": 3,
    "services.accepts_tables": 3,
    "pipelines.table_stages": 3,
    "sidecars.host": CONNECTORS,
    "pipelines.hosts": CONNECTORS,
    "pipelines.origins": CONNECTORS,
    **{f"services.{trait}": CONNECTORS for trait in CONNECTOR_TRAITS},
    "groups.namespace": 3,
    "groups.members.lease_ms": 3,
    "groups.members.revoke_timeout_ms": 3,
    "groups.members.revoking": 3,
    "groups.members.changed_in": 3,
    "positions.cuts": 3,
    "positions.cut_horizon": 3,
}
"""The fields that were added after their record, in the form `sidecars.labels`."""

NEWEST = max(
    MANY_PARTITIONS,
    *COMMANDS.values(),
    *COMMAND_FIELDS.values(),
    *SERVICE_KEYS.values(),
    *STAGE_KEYS.values(),
    *PIPELINE_KEYS.values(),
    *TABLES.values(),
    *RECORD_FIELDS.values(),
)
"""The highest level that this release supports."""


def later_fields(table: Mapping[str, int], owner: str) -> list[tuple[str, int]]:
    """Return the fields that were added to a command or record, with their levels."""
    start = f"{owner}."
    return [(name[len(start) :], level) for name, level in table.items() if name.startswith(start)]


def level_of_fields(part: Any, fields: Iterable[tuple[str, int]]) -> int:
    """Return the highest level of the newer fields that an object uses, or `FIRST`."""
    return max([FIRST, *(level for field, level in fields if _uses(part, field))])


def leave_out_unused(data: dict[str, Any], fields: Iterable[tuple[str, int]]) -> None:
    """Remove newer fields that have their defaults, before serializing to JSON."""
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
