"""Converts the parts of a sidecar's routing table to messages."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from conveyor_grpc.convert.positions import plan_message
from conveyor_grpc.convert.services import MESSAGE_OF_HEALTH, description_message
from conveyor_grpc.wire import table_pb2 as wire
from conveyor_raft.router import PipelineRecord, QuarantinedRecord
from conveyor_registry import TableDocument, TableInstance, TablePartition
from conveyor_registry.core.stage_databases import required_databases
from conveyor_registry.core.stage_storage import manifest_for_sidecars, storage_ids_in_use
from conveyor_registry.core.stage_versions import running_trials
from conveyor_registry.core.tables import TableHosting
from conveyor_sdk.wire.info_pb2 import ServiceDescription


def instance_message(instance: TableInstance) -> wire.StageInstance:
    """Return the message for a stage instance."""
    return wire.StageInstance(
        stage=instance.stage,
        index=instance.index,
        term=instance.term,
        sidecar_id=instance.sidecar_id,
        boot_id=instance.boot_id,
        sidecar_endpoint=instance.sidecar_endpoint,
        service_id=instance.service_id,
        service_endpoint=instance.service_endpoint,
        capabilities=description_message(instance.service),
        health=MESSAGE_OF_HEALTH[instance.health],
        canary=instance.canary,
        zone=instance.zone,
        weight=None if instance.weight == 1 else instance.weight,
        leaving=instance.leaving,
        deserted=instance.deserted,
    )


def brief_instance_message(instance: TableInstance) -> wire.StageInstance:
    """Return the message for a stage instance, with only the fields that other sidecars need."""
    service = instance.service
    capabilities = ServiceDescription(stable_offsets=service.stable_offsets)
    if service.call_timeout_ms:
        capabilities.call_timeout.FromMilliseconds(service.call_timeout_ms)
    return wire.StageInstance(
        stage=instance.stage,
        index=instance.index,
        term=instance.term,
        sidecar_id=instance.sidecar_id,
        boot_id=instance.boot_id,
        sidecar_endpoint=instance.sidecar_endpoint,
        capabilities=capabilities,
        canary=instance.canary,
        zone=instance.zone,
        weight=None if instance.weight == 1 else instance.weight,
        leaving=instance.leaving,
        deserted=instance.deserted,
    )


def partition_message(partition: TablePartition) -> wire.SourcePartition:
    """Return the message for a source partition."""
    return wire.SourcePartition(
        stage=partition.stage,
        partition=partition.partition,
        term=partition.term,
        instance=partition.instance,
        replay_term=partition.replay_term,
        resume_position=partition.resume_position,
        next_ordinal=partition.next_ordinal,
        finished=partition.finished,
        number=partition.number,
        draining=partition.draining,
        cut_plan=plan_message(partition.cuts, partition.cut_horizon),
    )


def head_message(
    record: PipelineRecord,
    documents: Iterable[TableDocument],
    quarantine: Iterable[QuarantinedRecord],
    seeks: Mapping[str, int],
    hosted: Iterable[TableHosting] = (),
) -> wire.TablePipeline:
    """Return a pipeline's table entry without its instances and partitions."""
    return wire.TablePipeline(
        pipeline=record.pipeline_id,
        version=record.version,
        manifest=manifest_for_sidecars(record),
        phase=record.phase.value,
        documents=[
            wire.TableDocument(kind=one.kind, name=one.name, document=one.document)
            for one in documents
        ],
        quarantine=[
            wire.QuarantinedRecord(
                stage=one.stage, fingerprint=bytes.fromhex(one.fingerprint), size=one.size
            )
            for one in quarantine
        ],
        incarnation=record.created_ms,
        databases=required_databases(record),
        storage_ids=storage_ids_in_use(record),
        seeks=seeks,
        table_stages=record.table_stages,
        hosted=[
            wire.HostedStage(
                stage=one.stage,
                service=one.service,
                config_digest=one.config_digest,
                sidecar_ids=one.sidecar_ids,
            )
            for one in hosted
        ],
        origins=record.origins,
        trials=running_trials(record),
    )
