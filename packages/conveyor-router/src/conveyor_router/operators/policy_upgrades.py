"""Rejects a routing policy that would stop a running pipeline during a rolling upgrade."""

import json
from collections.abc import Iterator

from conveyor_raft.router import PipelineRecord, RouterState
from conveyor_raft.router.levels import STAGE_KEYS
from conveyor_registry.core.stage_storage import is_outdated
from conveyor_registry.model import Pipeline, Problem

_POLICY_KEYS = STAGE_KEYS.keys() - {"renamedFrom", "match"}
"""Renames and connectors have their own checks."""


def check_new_policies(
    state: RouterState, record: PipelineRecord, document: Pipeline
) -> Iterator[Problem]:
    """Yield an error if a sidecar of the pipeline could not read a key that the document adds."""
    sidecars = [state.sidecars.get(one.sidecar_id) for one in state.instances_of(document.id)]
    old = {one.sidecar_id for one in sidecars if one is not None and is_outdated(one)}
    if old and (added := _policies(document.canonical()) - _policies(record.manifest)):
        more = f" and {len(old) - 1} more" if len(old) > 1 else ""
        yield Problem.error(
            ("spec",),
            f"`{min(added)}` needs sidecars of release 0.3.0 or later, and older ones would stop"
            f" running this pipeline; upgrade {min(old)}{more} first",
        )


def _policies(manifest: bytes) -> set[str]:
    return _POLICY_KEYS & {key for stage in json.loads(manifest)["spec"]["stages"] for key in stage}
