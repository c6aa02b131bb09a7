"""Checks one stage, in the worker process that `checks.py` starts for it."""

from __future__ import annotations

import asyncio
from dataclasses import astuple

from conveyor_connectors.connector import Finding
from conveyor_connectors.host.launch import WorkerSpec
from conveyor_connectors.host.stages import catalog_of, prepare, problem_text
from conveyor_sdk.handlers.calls.failures import handler_errors, valid_text
from conveyor_sdk.wire.connectors_pb2 import ConnectorFinding

FINDINGS_MAX = 100
TEXT_CHARS_MAX = 2_000


async def findings_of(spec: WorkerSpec) -> list[ConnectorFinding]:
    """Validate the only stage of `spec`, and run its connector's `check`.

    The service is not built, because that may create state such as a journal.
    """
    (wanted,) = spec.stages
    try:
        connector, stage = prepare(wanted, spec, catalog_of(spec))
    except handler_errors() as error:
        return [_message(Finding("config", "error", problem_text(error)))]
    found = [Finding("config", "ok", "the configuration is valid")]
    try:
        async with stage.resources:
            found += await asyncio.to_thread(lambda: list(connector.check(stage)))
    except handler_errors() as error:
        found.append(Finding(wanted.connector, "error", problem_text(error)))
    if len(found) > FINDINGS_MAX:
        found.sort(key=lambda one: (one.status != "error", one.status != "warning"))
    return [_message(finding) for finding in found[:FINDINGS_MAX]]


def _message(finding: Finding) -> ConnectorFinding:
    subject, _, message, remedy = (valid_text(text)[:TEXT_CHARS_MAX] for text in astuple(finding))
    return ConnectorFinding(subject=subject, status=finding.status, message=message, remedy=remedy)
