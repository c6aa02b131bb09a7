class DeadLetter:
    ...
    def __init__(self, stage, payload, reason, detail, attempts, rows=1): ...
    attempts: object
    detail: object
    payload: object
    reason: object
    rows: object
    stage: object
class NotRepeatable(SdkError, AssertionError, Exception):
    ...
PIPELINE: object
class PipelineRun:
    ...
    def __init__(self, records_read=0, filtered=0, written=list(), dead_letters=list(), oversize=list(), positions=dict(), source_failures=dict(), crashes=0, seed=None, backlogs=dict(), written_to=dict()): ...
    backlogs: object
    crashes: object
    dead_letters: object
    filtered: object
    oversize: object
    positions: object
    records_read: object
    seed: object
    source_failures: object
    written: object
    written_to: object
def run_pipeline(origin, *stages, resume=None, records=None, attempts=5, duplicate=False, config=None, batch=None, max_out_of_orderness=5.0, idle_timeout=60.0, tick=0, silence=0, disorder=0, crashes=0, seed=None, fresh=False, order='none', fixtures=None, secrets=None, pipeline=None): ...
async def run_pipeline_async(origin, *stages, resume=None, records=None, attempts=5, duplicate=False, config=None, batch=None, max_out_of_orderness=5.0, idle_timeout=60.0, tick=0, silence=0, disorder=0, crashes=0, seed=None, fresh=False, order='none', fixtures=None, secrets=None, pipeline=None): ...
def source_of(values, *, name='values', key=None, event_time=None): ...
