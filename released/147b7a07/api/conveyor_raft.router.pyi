AnyCommand: object
class Change:
    ...
    def __init__(self, revision, timestamp_ms, table, key, created, dropped, reason='', listed_as=None): ...
    created: object
    dropped: object
    key: object
    listed_as: object
    reason: object
    revision: object
    table: object
    timestamp_ms: object
class CheckpointKind(StrEnum):
    ...
    SERVICE: object
    SOURCE_OFFSET: object
    WATERMARK: object
class CheckpointRecord:
    ...
    def __init__(self, *, kind, owner_id, partition='', value, data=b'', saved_ms=0): ...
    data: object
    kind: object
    owner_id: object
    partition: object
    saved_ms: object
    value: object
class Checkpoints:
    ...
    def __init__(self, records, groups): ...
    group_offsets: object
    service_checkpoints: object
    source_offsets: object
    watermarks: object
class Expiry(Part, BaseModel):
    ...
    def __init__(self, *, id, registered_revision, reason=''): ...
    id: object
    model_config: object
    reason: object
    registered_revision: object
class GroupMemberRecord:
    ...
    def __init__(self, *, member_id, service_name, topics=(), partitions=(), joined_ms=0, lease_ms=0, revoke_timeout_ms=0, revoking=(), changed_in=0): ...
    changed_in: object
    joined_ms: object
    lease_ms: object
    member_id: object
    partitions: object
    revoke_timeout_ms: object
    revoking: object
    service_name: object
    topics: object
class GroupRecord:
    ...
    def __init__(self, *, group_id, generation, members=(), partition_names=(), offsets=dict(), revision=0, namespace=''): ...
    generation: object
    group_id: object
    def is_current(self, member, generation): ...
    def member(self, member_id): ...
    members: object
    name: object
    namespace: object
    offsets: object
    partition_names: object
    revision: object
class InstanceAssignment:
    ...
    def __init__(self, *, pipeline_id, stage, index, sidecar_id, boot_id, service_id, endpoint, term, revision=0): ...
    boot_id: object
    endpoint: object
    index: object
    pipeline_id: object
    revision: object
    service_id: object
    sidecar_id: object
    stage: object
    term: object
class JoinTokenRecord:
    ...
    def __init__(self, *, token_id, public_key, role, namespace='', uses_left, expires_ms, created_by='', created_ms=0, used_for=()): ...
    created_by: object
    created_ms: object
    expires_ms: object
    namespace: object
    public_key: object
    role: object
    token_id: object
    used_for: object
    uses_left: object
class LeaseRenewal(Part, BaseModel):
    ...
    def __init__(self, *, id, at_ms): ...
    at_ms: object
    id: object
    model_config: object
class LocationRecord:
    ...
    def __init__(self, *, location, sidecar_id): ...
    location: object
    sidecar_id: object
class ManifestRecord:
    ...
    def __init__(self, *, kind, namespace, name, version, document, digest, updated_ms=0, revision=0): ...
    digest: object
    document: object
    kind: object
    name: object
    namespace: object
    revision: object
    updated_ms: object
    version: object
class MemberPartitions(Part, BaseModel):
    ...
    def __init__(self, *, member_id, partitions, revoking=()): ...
    member_id: object
    model_config: object
    partitions: object
    revoking: object
class Moment:
    ...
    def __init__(self, index, timestamp_ms): ...
    index: object
    timestamp_ms: object
class Outcome:
    ...
    def __init__(self, changed=False, revision=0, refused=(), parts=()): ...
    changed: object
    parts: object
    refused: object
    revision: object
class PartitionOwner:
    ...
    def __init__(self, *, pipeline_id, stage, partition, number, bounded, term, index=0, sidecar_id='', boot_id='', service_id='', revoked_ms=None, replay_term=0, revision=0): ...
    boot_id: object
    bounded: object
    index: object
    number: object
    owned: object
    partition: object
    pipeline_id: object
    replay_term: object
    revision: object
    revoked_ms: object
    service_id: object
    sidecar_id: object
    stage: object
    term: object
class PartitionSeek(Part, BaseModel):
    ...
    def __init__(self, *, partition, position=None, ordinal=0): ...
    model_config: object
    ordinal: object
    partition: object
    position: object
class PartitionSlot(Part, BaseModel):
    ...
    def __init__(self, *, partition, index, bounded=False): ...
    bounded: object
    index: object
    model_config: object
    @classmethod
    def of_recorded(cls, partition, index, *, bounded): ...
    partition: object
class PipelinePhase(StrEnum):
    ...
    COMPLETED: object
    DRAINING: object
    FAILED: object
    PENDING: object
    RUNNING: object
    STOPPED: object
class PipelineRecord:
    ...
    def __init__(self, *, pipeline_id, version, manifest, digest, enabled=True, deleting=False, phase='Pending', reason='', phase_since_ms=0, databases=dict(), storage_ids=dict(), table_stages=(), hosts=dict(), origins=dict(), canaries=dict(), created_ms=0, updated_ms=0, revision=0): ...
    canaries: object
    created_ms: object
    databases: object
    deleting: object
    digest: object
    enabled: object
    hosts: object
    manifest: object
    origins: object
    phase: object
    phase_since_ms: object
    pipeline_id: object
    reason: object
    revision: object
    storage_ids: object
    table_stages: object
    updated_ms: object
    version: object
class PoisonousRecord(Part, BaseModel):
    ...
    def __init__(self, *, stage, fingerprint, size, reason=''): ...
    fingerprint: object
    model_config: object
    reason: object
    size: object
    stage: object
class PositionCommit(Part, BaseModel):
    ...
    def __init__(self, *, pipeline_id, stage, partition, term, ordinal, position=None, finished=False, cuts=(), cut_horizon=0): ...
    cut_horizon: object
    cuts: object
    finished: object
    model_config: object
    ordinal: object
    partition: object
    pipeline_id: object
    position: object
    stage: object
    term: object
class PositionRecord:
    ...
    def __init__(self, *, pipeline_id, stage, partition, term, ordinal, position, finished=False, committed_ms=0, cuts=(), cut_horizon=0): ...
    committed_ms: object
    cut_horizon: object
    cuts: object
    finished: object
    ordinal: object
    partition: object
    pipeline_id: object
    position: object
    stage: object
    term: object
class QuarantinedRecord:
    ...
    def __init__(self, *, pipeline_id, stage, fingerprint, size, reason='', since_ms=0, revision=0): ...
    fingerprint: object
    pipeline_id: object
    reason: object
    revision: object
    since_ms: object
    size: object
    stage: object
Record: object
class Refusal:
    ...
    def __init__(self, position, item, code, message, current_term=0, holder=''): ...
    code: object
    current_term: object
    holder: object
    item: object
    message: object
    position: object
class RefusalCode(StrEnum):
    ...
    FENCED: object
    INVALID: object
    OUTDATED: object
    TAKEN: object
    UNKNOWN: object
class RevokedIdentity:
    ...
    def __init__(self, *, identity, issued_before_ms, until_ms, reason=''): ...
    identity: object
    issued_before_ms: object
    reason: object
    until_ms: object
class RouterCommand(Part, BaseModel):
    ...
    def __init__(self, *, kind=''): ...
    AdvanceWatermark: object
    AssignPartitions: object
    AssignPipeline: object
    AssignPipelineToSidecar: object
    AssignSourcePartitions: object
    Batch: object
    BatchPart: object
    CommitGroupOffset: object
    CommitGroupOffsets: object
    CommitPositions: object
    CommitSourceOffset: object
    CreateJoinToken: object
    CreatePipeline: object
    DeleteJoinToken: object
    DeleteManifest: object
    DeletePipeline: object
    DeregisterService: object
    DeregisterSidecar: object
    DisablePipeline: object
    DrainSidecar: object
    EnablePipeline: object
    ExpireServices: object
    ExpireSidecars: object
    JoinGroup: object
    LeaveGroup: object
    Noop: object
    PurgePipeline: object
    PutManifest: object
    QuarantineRecords: object
    RegisterService: object
    RegisterSidecar: object
    ReleaseRecords: object
    RenewLease: object
    RenewLeases: object
    ResetGroupOffsets: object
    RevokeIdentity: object
    RevokePipeline: object
    RevokePipelineFromSidecar: object
    RevokeSourcePartitions: object
    SaveServiceCheckpoint: object
    SeekPartitions: object
    SetPipelinePhase: object
    SetStageCanaries: object
    SetStageDatabases: object
    SetStageHosts: object
    SetStageOrigins: object
    SetStageStorage: object
    UpdatePipeline: object
    UpdateServiceHealth: object
    UpdateSidecarHealth: object
    UpdateSidecarHeartbeat: object
    UseJoinToken: object
    @staticmethod
    def decode(data): ...
    def encode(self): ...
    envelope: object
    kind: object
    model_config: object
class RouterState:
    ...
    def __init__(self, services=dict(), sidecars=dict(), service_locations=dict(), manifests=dict(), pipelines=dict(), instances=dict(), partitions=dict(), positions=dict(), groups=dict(), checkpoint_records=dict(), quarantine=dict(), floors=dict(), revision=0, table_revision=0, _journal=list(), history=History(), waiting_parts=dict(), join_tokens=dict(), revoked=dict(), touched=Touched(), _pipeline_instances=(lambda: defaultdict(set))(), _partitions=StagePartitions(), _listed=(lambda: defaultdict(set))(), _sidecar_instances=(lambda: defaultdict(set))(), _ending=(lambda: defaultdict(set))(), _sidecar_locations=(lambda: defaultdict(set))(), latest_ms=0): ...
    def begin(self): ...
    def begin_history(self, revision): ...
    def changes_since(self, revision): ...
    checkpoint_records: object
    checkpoints: object
    def commit(self, index, timestamp_ms): ...
    def count_on(self, sidecar_id): ...
    draining_pipelines: object
    draining_sidecars: object
    def drop(self, record, reason=''): ...
    floors: object
    @classmethod
    def from_bytes(cls, data): ...
    groups: object
    history: object
    instances: object
    def instances_of(self, pipeline_id, stage=None): ...
    def instances_on(self, sidecar_id): ...
    join_tokens: object
    latest_ms: object
    def locations_of(self, sidecar_id): ...
    manifests: object
    def newest_changes(self, count): ...
    @classmethod
    def of(cls, records, revision=0, table_revision=0): ...
    partitions: object
    def partitions_of(self, pipeline_id, stage=None): ...
    pipelines: object
    positions: object
    def positions_of(self, pipeline_id): ...
    def put(self, record, *, quiet=False): ...
    quarantine: object
    def quarantine_of(self, pipeline_id): ...
    def raise_floor(self, term): ...
    def records(self): ...
    revision: object
    revoked: object
    revoked_partitions: object
    def roll_back(self, mark): ...
    service_locations: object
    services: object
    sidecars: object
    table_revision: object
    term_floor: object
    def to_bytes(self): ...
    touched: object
    def touched_since(self, revision): ...
    waiting_parts: object
class RouterStateMachine:
    ...
    def __init__(self): ...
    def apply(self, entry): ...
    def begin_generation(self, entry): ...
    def decode_command(self, data): ...
    def decode_result(self, data): ...
    def encode_command(self, command): ...
    def encode_result(self, result): ...
    machine_name: object
    @classmethod
    def new(cls): ...
    def restore(self, data): ...
    def snapshot(self): ...
    snapshot_version: object
    state: object
class ServiceHealth(StrEnum):
    ...
    DEGRADED: object
    Degraded: object
    HEALTHY: object
    Healthy: object
    UNHEALTHY: object
    UNKNOWN: object
    Unhealthy: object
    Unknown: object
class ServiceOffer(Part, BaseModel):
    ...
    def __init__(self, *, service_id, service_type, endpoint, service_name='', namespace='default', version='', labels=dict, group_id='', grpc_services=(), partitions=(), stable_offsets=False, bounded=False, idempotent=False, transactional=False, prepared_timeout_ms=0, database='', accepts_tables=False, no_partitions=False, origin='', hears_early=False, hears_of_end=False, needs_order=False, needs_partition_order=False, needs_stable_offsets=False, config_digest='', problem='', database_problem='', uses_local_paths=False, takes_ticks=False, push=False, concurrency_max=0, batch_records_max=0, batch_bytes_max=0, call_timeout_ms=0, described=True, health='Healthy', health_reason=''): ...
    accepts_tables: object
    batch_bytes_max: object
    batch_records_max: object
    bounded: object
    call_timeout_ms: object
    concurrency_max: object
    config_digest: object
    database: object
    database_problem: object
    described: object
    endpoint: object
    group_id: object
    grpc_services: object
    health: object
    health_reason: object
    hears_early: object
    hears_of_end: object
    idempotent: object
    labels: object
    model_config: object
    namespace: object
    needs_order: object
    needs_partition_order: object
    needs_stable_offsets: object
    no_partitions: object
    origin: object
    partitions: object
    prepared_timeout_ms: object
    problem: object
    push: object
    service_id: object
    service_name: object
    service_type: object
    stable_offsets: object
    takes_ticks: object
    transactional: object
    uses_local_paths: object
    version: object
class ServiceRecord:
    ...
    def __init__(self, *, service_id, service_name, service_type, endpoint, sidecar_id='', namespace='default', version='', labels=dict(), group_id='', grpc_services=(), partitions=(), no_partitions=False, stable_offsets=False, bounded=False, idempotent=False, accepts_tables=False, transactional=False, prepared_timeout_ms=0, database='', origin='', hears_early=False, hears_of_end=False, needs_order=False, needs_partition_order=False, needs_stable_offsets=False, config_digest='', problem='', database_problem='', uses_local_paths=False, takes_ticks=False, push=False, concurrency_max=0, batch_records_max=0, batch_bytes_max=0, call_timeout_ms=0, described=True, lease_ms=30000, health='Healthy', health_reason='', registered_ms=0, last_heartbeat_ms=0, registered_revision=0): ...
    accepts_tables: object
    batch_bytes_max: object
    batch_records_max: object
    bounded: object
    call_timeout_ms: object
    concurrency_max: object
    config_digest: object
    database: object
    database_problem: object
    described: object
    endpoint: object
    group_id: object
    grpc_services: object
    health: object
    health_reason: object
    hears_early: object
    hears_of_end: object
    idempotent: object
    labels: object
    last_heartbeat_ms: object
    lease_ms: object
    namespace: object
    needs_order: object
    needs_partition_order: object
    needs_stable_offsets: object
    no_partitions: object
    origin: object
    partitions: object
    prepared_timeout_ms: object
    problem: object
    push: object
    registered_ms: object
    registered_revision: object
    service_id: object
    service_name: object
    service_type: object
    sidecar_id: object
    stable_offsets: object
    takes_ticks: object
    transactional: object
    uses_local_paths: object
    version: object
class ServiceType(StrEnum):
    ...
    LOOKUP: object
    Lookup: object
    SINK: object
    SOURCE: object
    Sink: object
    Source: object
    TRANSFORM: object
    Transform: object
class SidecarRecord:
    ...
    def __init__(self, *, sidecar_id, endpoint, boot_id='', worker_of='', replaced_boots=(), pod_name='', namespace='default', labels=dict(), version='', service_ids=(), host=None, lease_ms=15000, health='Healthy', health_reason='', draining=False, registered_ms=0, last_heartbeat_ms=0, registered_revision=0): ...
    boot_id: object
    draining: object
    endpoint: object
    health: object
    health_reason: object
    host: object
    labels: object
    last_heartbeat_ms: object
    lease_ms: object
    namespace: object
    pod_name: object
    registered_ms: object
    registered_revision: object
    replaced_boots: object
    service_ids: object
    sidecar_id: object
    version: object
    worker_of: object
SingleCommand: object
class SnapshotRefused(ValueError):
    ...
class StageAssignment:
    ...
    def __init__(self, *, pipeline_id, stage, index, sidecar_id, boot_id, service_id, endpoint, term, revision=0): ...
    boot_id: object
    endpoint: object
    index: object
    pipeline_id: object
    revision: object
    service_id: object
    sidecar_id: object
    stage: object
    term: object
class StageSlot(Part, BaseModel):
    ...
    def __init__(self, *, stage, index=0, service_id='', endpoint=''): ...
    endpoint: object
    index: object
    model_config: object
    service_id: object
    stage: object
class Table(StrEnum):
    ...
    CHECKPOINTS: object
    FLOORS: object
    GROUPS: object
    INSTANCES: object
    JOIN_TOKENS: object
    LOCATIONS: object
    MANIFESTS: object
    PARTITIONS: object
    PIPELINES: object
    POSITIONS: object
    QUARANTINE: object
    REVOKED: object
    SERVICES: object
    SIDECARS: object
    WAITING_PARTS: object
class TermFloor:
    ...
    def __init__(self, *, term=0): ...
    term: object
class UnknownCommand(ValueError):
    ...
class UnknownResult(ValueError):
    ...
def apply_command(state, command, moment): ...
def clearing_part(batch_id): ...
def level_of(command, state): ...
def parts_of(batch, batch_id): ...
def pieces_of(batch): ...
