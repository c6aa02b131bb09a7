class ApplyRejectedError(RejectedError, OperationError, Exception):
    ...
    def __init__(self, message, hint, result): ...
    hint: object
    message: object
    result: object
class ApplyResult:
    ...
    def __init__(self, revision, documents): ...
    documents: object
    revision: object
class AsyncClient:
    ...
    def __init__(self, endpoints=None, *, timeout=10.0, progress=None): ...
    async def apply(self, manifests, *, dry_run=False, allow_reset=False): ...
    async def checkpoint(self, pipeline, *, to='checkpoints/', keep=None, drain_timeout=300.0): ...
    async def dead_letter(self, pipeline, letter, *, original=False): ...
    async def dead_letters(self, pipeline, *, stage='', where=''): ...
    async def doctor(self): ...
    async def edit_dead_letter(self, pipeline, letter, *, payload=None, key=None, headers=None, event_time=None, force=False, revert=False): ...
    async def explain(self, pipeline, *, offset, partition=None, stage=''): ...
    async def list_checkpoints(self, location='checkpoints/'): ...
    async def pause(self, pipeline): ...
    async def redrive(self, pipeline, *, stage='', group='', where='', letters=(), to_stage='', rate=None, dry_run=False): ...
    async def restore(self, checkpoint, *, pipeline=None, document=False, without=(), drain_timeout=300.0): ...
    async def resume(self, pipeline): ...
    async def seek(self, pipeline, to, *, stage='', partitions=(), reset_state=False, dry_run=False): ...
    async def status(self, pipeline=None, *, namespace=''): ...
    async def switch(self, manifest, *, to='savepoints/', watch=30.0, max_dead_letters=0, rollback=True, allow_reset=False, drain_timeout=300.0): ...
    async def tap(self, pipeline, *, stage='', where='', mask=(), limit=None, duration=600.0): ...
    async def why(self, pipeline): ...
class Cause:
    ...
    def __init__(self, place, sentence, evidence=(), blocks=False, unknown=False): ...
    blocks: object
    evidence: object
    place: object
    sentence: object
    unknown: object
class CheckpointResult:
    ...
    def __init__(self, name, taken_at, positions, size, new_bytes, paused_seconds): ...
    name: object
    new_bytes: object
    paused_seconds: object
    positions: object
    size: object
    taken_at: object
class Client:
    ...
    def __init__(self, endpoints=None, *, timeout=10.0, progress=None): ...
    apply: object
    checkpoint: object
    dead_letter: object
    dead_letters: object
    doctor: object
    edit_dead_letter: object
    explain: object
    list_checkpoints: object
    pause: object
    redrive: object
    restore: object
    resume: object
    seek: object
    status: object
    switch: object
    tap: object
    why: object
class ClusterStatus:
    ...
    def __init__(self, leader, routers, sidecars, pipelines, details): ...
    details: object
    leader: object
    def pipeline(self, pipeline): ...
    pipelines: object
    routers: object
    sidecars: object
class DataEffect:
    ...
    def __init__(self, stage, kind, message, needs_confirmation): ...
    kind: object
    message: object
    needs_confirmation: object
    stage: object
class DeadLetter:
    ...
    def __init__(self, name, stage, reason, payload, key, headers, event_time, digest, edited_by, edited_at): ...
    digest: object
    edited_at: object
    edited_by: object
    event_time: object
    headers: object
    key: object
    name: object
    payload: object
    reason: object
    stage: object
class DeadLetterGroup:
    ...
    def __init__(self, group, stage, reason, letters, latest): ...
    group: object
    latest: object
    letters: object
    reason: object
    stage: object
class DoctorReport:
    ...
    def __init__(self, findings, routers, routers_responding, sidecars, unchecked): ...
    findings: object
    has_errors: object
    routers: object
    routers_responding: object
    sidecars: object
    unchecked: object
class DocumentResult:
    ...
    def __init__(self, kind, namespace, name, outcome, version, phase, reason, errors, warnings, effects): ...
    effects: object
    errors: object
    kind: object
    name: object
    namespace: object
    outcome: object
    phase: object
    reason: object
    version: object
    warnings: object
class Explanation:
    ...
    def __init__(self, sentence, evidence=(), others=(), culprit='', blocks=False, unknown=False, policies=()): ...
    blocks: object
    culprit: object
    evidence: object
    others: object
    policies: object
    sentence: object
    unknown: object
class Finding:
    ...
    def __init__(self, severity, subject, problem, remedy): ...
    problem: object
    remedy: object
    severity: object
    subject: object
class IndeterminateError(OperationError, Exception):
    ...
    def __init__(self, message, hint=''): ...
    hint: object
    message: object
class MissingError(OperationError, Exception):
    ...
    def __init__(self, message, hint=''): ...
    hint: object
    message: object
class OperationError(Exception):
    ...
    def __init__(self, message, hint=''): ...
    hint: object
    message: object
class PipelineRef:
    ...
    def __init__(self, namespace, name): ...
    name: object
    namespace: object
    @classmethod
    def parse(cls, pipeline): ...
class PipelineStatus:
    ...
    def __init__(self, pipeline, version, enabled, phase, reason, dead_letters, stages, positions, silent_sidecars): ...
    dead_letters: object
    enabled: object
    phase: object
    pipeline: object
    positions: object
    reason: object
    silent_sidecars: object
    stages: object
    version: object
class Position:
    ...
    def __init__(self, stage, partition, ordinal, position): ...
    ordinal: object
    partition: object
    position: object
    stage: object
class RecordOutcome:
    ...
    def __init__(self, source, partition, offset, outcome, sentence, complete, written_by=(), dead_letters=(), steps=(), notes=(), unreachable=()): ...
    complete: object
    dead_letters: object
    notes: object
    offset: object
    outcome: object
    partition: object
    sentence: object
    source: object
    steps: object
    unreachable: object
    written_by: object
class RecordStep:
    ...
    def __init__(self, kind, stage, producer, description, records, sidecar='', seconds_ago=None, redriven=False, letter=''): ...
    description: object
    kind: object
    letter: object
    producer: object
    records: object
    redriven: object
    seconds_ago: object
    sidecar: object
    stage: object
class RedriveResult:
    ...
    def __init__(self, sent, acknowledged, failed, unfit, stray, reason, unreachable): ...
    acknowledged: object
    complete: object
    failed: object
    reason: object
    sent: object
    stray: object
    unfit: object
    unreachable: object
class RejectedError(OperationError, Exception):
    ...
    def __init__(self, message, hint=''): ...
    hint: object
    message: object
class RestoreResult:
    ...
    def __init__(self, pipeline, enabled, paused_seconds): ...
    enabled: object
    paused_seconds: object
    pipeline: object
class SeekResult:
    ...
    def __init__(self, before, effects): ...
    before: object
    effects: object
class ServerError(OperationError, Exception):
    ...
    def __init__(self, message, hint=''): ...
    hint: object
    message: object
class Severity(StrEnum):
    ...
    ERROR: object
    WARNING: object
class StageStatus:
    ...
    def __init__(self, stage, kind, service, instances, records_in, records_out, dead_lettered, in_flight, records_per_second, last_error): ...
    dead_lettered: object
    in_flight: object
    instances: object
    kind: object
    last_error: object
    records_in: object
    records_out: object
    records_per_second: object
    service: object
    stage: object
class StoredCheckpoint(NamedTuple):
    ...
    def __init__(self, name, pipeline, taken_ms, new_bytes, size): ...
    name: object
    new_bytes: object
    pipeline: object
    size: object
    taken_ms: object
class SwitchFailedError(RejectedError, OperationError, Exception):
    ...
    def __init__(self, message, hint, result): ...
    hint: object
    message: object
    result: object
class SwitchResult:
    ...
    def __init__(self, pipeline, outcome, savepoint='', reason='', records_written=0): ...
    outcome: object
    pipeline: object
    reason: object
    records_written: object
    savepoint: object
class TappedRecord:
    ...
    def __init__(self, at, stage, attempt, key, type, event_time, headers, value, partition=None, offset=None): ...
    at: object
    attempt: object
    event_time: object
    headers: object
    key: object
    offset: object
    partition: object
    stage: object
    type: object
    value: object
class UnavailableError(OperationError, Exception):
    ...
    def __init__(self, message, hint=''): ...
    hint: object
    message: object
