"""Ownership of stage instances and source partitions. Only this module assigns terms.

The assignment term is the data plane's only fencing token, like Kafka's leader epoch or a Paxos
ballot. It changes as follows:

* On creation, it is one above the floor, which is the highest term of anything ever removed. A
  reused name therefore never repeats a term.
* When the owner (sidecar, boot or service) changes, it is incremented.
* When a partition is revoked, its owner and term stay until it is reassigned.
* On a seek, it is incremented and the owner stays.
* When a partition's stage is renamed, it is one above the floor.
* When the owner is lost, it stays, so that the owner's final commits still count.
* On removal, the floor rises to it.
* After a restore from a backup, it rises to at least the log index, and so above any term that the
  restore rolled back.
"""

from __future__ import annotations

from dataclasses import replace

from conveyor_raft.router.outcome import Moment
from conveyor_raft.router.records import InstanceAssignment, PartitionOwner
from conveyor_raft.router.state import RouterState


def own_instance(state: RouterState, wanted: InstanceAssignment, moment: Moment) -> None:
    """Record an instance's owner. `wanted.term` is ignored."""
    key = (wanted.pipeline_id, wanted.stage, wanted.index)
    old = state.instances.get(key)
    if old is None:
        term = state.term_floor + 1
    elif _owner(old) == _owner(wanted):
        if old.endpoint == wanted.endpoint:
            return
        term = old.term
    else:
        term = old.term + 1
    state.put(replace(wanted, term=term, revision=moment.index))


def own_partition(
    state: RouterState, old: PartitionOwner, instance: InstanceAssignment, moment: Moment
) -> None:
    """Assign a partition to an instance of its stage, or cancel its revocation."""
    changed = _owner(old) != _owner(instance)
    if not changed and old.index == instance.index and old.revoked_ms is None:
        return
    state.put(
        replace(
            old,
            term=old.term + 1 if changed else old.term,
            index=instance.index,
            sidecar_id=instance.sidecar_id,
            boot_id=instance.boot_id,
            service_id=instance.service_id,
            revoked_ms=None,
            revision=moment.index,
        )
    )


def revoke_partition(state: RouterState, old: PartitionOwner, moment: Moment) -> None:
    """Ask a partition's owner, if it has one, to release it."""
    if old.owned and old.revoked_ms is None:
        state.put(replace(old, revoked_ms=moment.timestamp_ms, revision=moment.index))


def begin_replay(state: RouterState, old: PartitionOwner, moment: Moment) -> int:
    """Increment a partition's term for a seek, keeping its owner, and return the term."""
    term = old.term + 1
    state.put(replace(old, term=term, replay_term=term, revoked_ms=None, revision=moment.index))
    return term


def move_partition(state: RouterState, old: PartitionOwner, stage: str, moment: Moment) -> None:
    """Record an unowned partition, already dropped, under the new ID of its stage."""
    state.put(replace(old, stage=stage, term=state.term_floor + 1, revision=moment.index))


def release_partition(state: RouterState, old: PartitionOwner, moment: Moment) -> None:
    """Remove a partition's owner."""
    if old.owned:
        nobody = replace(old, sidecar_id="", boot_id="", service_id="", revoked_ms=None)
        state.put(replace(nobody, revision=moment.index))


def remove_instance(state: RouterState, old: InstanceAssignment, moment: Moment) -> None:
    """Remove an instance and release its partitions."""
    for partition in state.partitions_of(old.pipeline_id, old.stage):
        if partition.owned and partition.index == old.index:
            release_partition(state, partition, moment)
    state.raise_floor(old.term)
    state.drop(old)


def change_boot(state: RouterState, sidecar_id: str, boot_id: str, moment: Moment) -> None:
    """Give a restarted sidecar new terms for everything that it owns."""
    for instance in state.instances_on(sidecar_id):
        if instance.boot_id == boot_id:
            continue
        renewed = replace(instance, boot_id=boot_id)
        own_instance(state, renewed, moment)
        for partition in state.partitions_of(instance.pipeline_id, instance.stage):
            if partition.sidecar_id == sidecar_id and partition.index == instance.index:
                own_partition(state, partition, renewed, moment)


def release_all(state: RouterState, sidecar_id: str, moment: Moment) -> None:
    """Remove a sidecar's instances and release its partitions."""
    for instance in state.instances_on(sidecar_id):
        remove_instance(state, instance, moment)


def begin_generation(state: RouterState, moment: Moment) -> None:
    """After a restore, keep the owners but raise their terms above all earlier ones.

    Each term increment took its own log entry, so no earlier term exceeds the index.
    """
    index = moment.index
    for instance in list(state.instances.values()):
        state.put(replace(instance, term=max(instance.term + 1, index), revision=index))
    for partition in list(state.partitions.values()):
        state.put(replace(partition, term=max(partition.term + 1, index), revision=index))
    state.raise_floor(index)


def _owner(record: InstanceAssignment | PartitionOwner) -> tuple[str, str, str]:
    return (record.sidecar_id, record.boot_id, record.service_id)
