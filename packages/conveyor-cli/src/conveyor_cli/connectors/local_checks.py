"""Runs `conveyor connectors check` without a cluster, in the workers that a host would start."""

from __future__ import annotations

import asyncio
import contextlib
import os
import tempfile
from pathlib import Path

from conveyor_cli.connectors.config_checks import ConnectorUse, connector_uses
from conveyor_cli.connectors.dev_policy import policy_file, policy_in
from conveyor_cli.connectors.installed import install_line, look_up
from conveyor_config import Manifests
from conveyor_config.secret_files import NoSecretError, read_reference
from conveyor_connectors.catalog import Catalog
from conveyor_connectors.host.checks import run_check
from conveyor_connectors.host.launch import WorkerSpec
from conveyor_connectors.host.stages import KINDS
from conveyor_connectors.policy import Policy
from conveyor_operations.connector_checks import StageCheck
from conveyor_registry.model.secret_references import Reference, split
from conveyor_sdk.wire.connectors_pb2 import ConnectorFinding, ConnectorStage

HOST = "this machine"


def check_locally(manifests: Manifests, project: Path, policy: Path | None) -> list[StageCheck]:
    """Check each connector stage as `conveyor dev` would run it in a project directory.

    Raises:
        ConfigError: The policy file is invalid.
    """
    allowed, checks = policy_in(policy_file(project, policy), Catalog()), []
    given = os.environ.get("CONVEYOR_SECRETS_DIR")
    secrets_directory = Path(given).absolute() if given else None
    with contextlib.chdir(project):  # A worker inherits the working directory.
        for pipeline, use in connector_uses(manifests):
            findings = asyncio.run(_findings(pipeline.id, use, allowed, secrets_directory))
            name = use.connector.name
            checks.append(StageCheck(pipeline.id, use.stage.id, name, HOST, tuple(findings)))
    return checks


async def _findings(
    pipeline: str, use: ConnectorUse, policy: Policy, secrets_directory: Path | None
) -> list[ConnectorFinding]:
    connector, kind = use.connector, use.stage.kind.lower()
    found = look_up(Catalog(), connector.name, kind)
    if found.problem:
        return [_error("installation", found.problem, install_line([found]))]
    parts = {key: split(text) for key, text in connector.config.items()}
    references = {one: None for its in parts.values() for one in its if isinstance(one, Reference)}
    values, missing = {}, []
    for reference in references:
        try:
            values[reference] = read_reference(reference, secrets_directory, "this command")
        except NoSecretError as error:
            missing.append(_error("secret", f"{reference} has no value: {error}", ""))
    if missing:
        return missing
    stage = ConnectorStage(
        pipeline=pipeline,
        stage=use.stage.id,
        service=connector.service,
        connector=connector.name,
        kind=KINDS[kind],
        config={
            key: "".join(values[one] if isinstance(one, Reference) else one for one in its)
            for key, its in parts.items()
        },
        written_config=connector.config,
        secrets=values.values(),
    )
    with tempfile.TemporaryDirectory(prefix="conveyor-") as state:
        return await run_check(WorkerSpec((stage,), policy, state))


def _error(subject: str, message: str, remedy: str) -> ConnectorFinding:
    return ConnectorFinding(subject=subject, status="error", message=message, remedy=remedy)
