"""Runs a query with state as an operator, and turns its failures into dead letters."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from contextlib import suppress
from functools import cache, partial

import numpy as np
import pyarrow as pa

from conveyor_sdk.errors import CodecError, Reject
from conveyor_sdk.handlers.transactional.unemitted import UNKEYED
from conveyor_sdk.tables.operators.base import AFTER_ALL, Operator, Rows, Step, Unfinished
from conveyor_sdk.tables.operators.chunks import from_text, to_text
from conveyor_sdk.tables.row_metadata import Columns, with_lost_time
from conveyor_sql.description import misfit
from conveyor_sql.errors import DataError, LimitError, QueryError
from conveyor_sql.running.bad_casts import rejection
from conveyor_sql.running.binding import check_columns
from conveyor_sql.running.flow import Failure, Flow, Late
from conveyor_sql.running.graph import Graph
from conveyor_sql.running.inputs import InputSchemas, Streams, pruned, with_event_time
from conveyor_sql.running.times import NEVER, moments
from conveyor_sql.running.tracing import traced

_INHERITED, _FAILURES, _VERSION = "input columns", "failures", "version"
"""The names of facts."""
_DATED = range(-(2**55), 2**57)
"""The values that a dead letter can show as a time."""


class QueryOperator(Operator):
    """The nodes of a plan, with the stage's state.

    Attributes:
        needs_time: Whether any node depends on the watermark.
    """

    def __init__(self, name: str, graph: Graph, streams: Streams, signature: str) -> None:
        self._name, self._graph, self._streams, self.signature = name, graph, streams, signature
        self.needs_time = any(runner.needs_time for runner in graph.runners.values())

    def misfit(self, stored: str) -> str:
        """See `Operator`."""
        return misfit(stored, self.signature)

    def add(self, step: Step, rows: Rows) -> None:
        """See `Operator`."""
        node = self._streams.node(rows.upstream)
        whole = with_event_time(rows.table, rows.columns.event_time)
        former = {name: step.schema(name) for name in self._graph.inputs}
        table = pruned(node, whole, None if rows.are_records else former[node.name])
        table = step.admit(node.name, rows._replace(table=table), table.column_names, ())
        flow = self._flow(step)
        before = Flow(self._graph, InputSchemas(self._streams, former.get))
        before.step = step
        check_columns(flow, node, whole, before if former[node.name] else None)
        if not self._graph.keeps_state and any(rows.columns):
            step.store.facts[_INHERITED] = rows.columns
        try:
            flow.push(node.name, table)
        except Late as late:
            with suppress(QueryError, DataError, LimitError):  # Bisection finds them too, slowly.
                origins, found = traced(flow, node.name, table, late.time.node)
                origins = origins[flow.values(late.time, found) < late.limit]
                rows.reject_late(np.isin(np.arange(len(table)), origins), late.why)
            raise
        except DataError as error:
            raise rejection(error, table, partial(flow.push, node.name)) from None
        except LimitError as error:
            raise Reject(str(error)) from None
        step.unfinished += [self._unfinished(step, one) for one in flow.failures]

    def advance(self, step: Step) -> int:
        """See `Operator`."""
        flow, plan = self._flow(step), self._graph.plan
        for runner in self._graph.runners.values():
            runner.advance(flow)
        step.unfinished += [self._unfinished(step, one) for one in flow.failures]
        if plan.event_time in plan.nodes[-1].times:
            return min(flow.frontier(self._graph.result, plan.event_time), step.until)
        return step.until

    def columns(self, step: Step, rows: Rows | None) -> Columns:
        """See `Operator`."""
        return Columns(*step.store.facts.get(_INHERITED, ()))

    def columns_of(self, step: Step, results: pa.Table) -> Columns:
        """See `Operator`."""
        return self._graph.output_columns(results.schema, self.columns(step, None))

    def headers(self, step: Step) -> dict[str, str]:
        """See `Operator`. Upserts have a version, because redelivery can reorder them."""
        if not any(runner.upserts for runner in self._graph.runners.values()):
            return {}
        facts = step.store.facts
        facts[_VERSION] = max(facts.get(_VERSION, 0) + 1, time.time_ns())
        return {"conveyor-upsert-version": f"{facts[_VERSION]:020d}"}

    def retried(self, step: Step, partials: pa.Table) -> Iterator[pa.Table]:
        """See `Operator`."""
        letter = json.loads(partials.schema.metadata[b"failure"])
        if any(one.key == letter["key"] for one in step.unfinished):
            raise Reject(letter["error"])
        if letter["signature"] != self.signature and (why := self.misfit(letter["signature"])):
            raise Reject(f"these rows were stored by another query: {why}")
        for name, columns in letter["inputs"].items():  # Another query may have run meanwhile.
            step.widen(name, from_text(columns).schema, ())
        flow = self._flow(step)
        flow.is_redrive = True
        tables = {one["name"]: from_text(one["rows"]) for one in partials.to_pylist()}
        try:
            if letter["is_stored"]:
                self._graph.runners[letter["node"]].retry(flow, tables)
            else:
                ((source, table),) = tables.items()
                rows = flow.conform(table, flow.empty(source)) if letter["node"] else table
                flow.deliver(letter["node"], source, rows)
            for runner in self._graph.runners.values():
                if not runner.needs_time:
                    runner.advance(flow)
        except (DataError, LimitError) as error:
            raise Reject(str(error)) from None
        yield from step.outbox.take(step.room)
        if step.until == AFTER_ALL and step.outbox.first < AFTER_ALL:
            raise Reject("the results exceed one response after the end of input; rerun the job")

    def _flow(self, step: Step) -> Flow:
        flow = Flow(self._graph, InputSchemas(self._streams, cache(step.schema)))
        flow.step, flow.output = step, partial(self._output, step)
        return flow

    def _output(self, step: Step, table: pa.Table) -> None:
        table = self._graph.sandbox.exported(table)
        columns = self.columns_of(step, table)
        try:
            step.room.check(table, columns)
        except CodecError as error:
            raise Reject(str(error)) from None
        if columns.event_time:
            step.outbox.add(table, np.minimum(moments(table[columns.event_time]), NEVER))
        else:
            times = np.full(len(table), min(step.until, NEVER))
            step.outbox.add(with_lost_time(table, self._name), times)

    def _unfinished(self, step: Step, failure: Failure) -> Unfinished:
        facts = step.store.facts
        facts[_FAILURES] = facts.get(_FAILURES, 0) + 1
        key = f"{UNKEYED}{facts[_FAILURES]}"
        letter = {
            "key": key,
            "node": failure.node,
            "is_stored": failure.is_stored,
            "error": str(failure.error),
            "signature": self.signature,
            "inputs": {
                name: to_text(pa.Table.from_batches([], step.schema(name)))
                for name in self._graph.inputs
            },
        }
        tables = pa.table(
            {"name": list(failure.tables), "rows": list(map(to_text, failure.tables.values()))},
            metadata={"failure": json.dumps(letter)},
        )
        moment = min([one for one in (failure.moment, step.until) if one in _DATED], default=0)
        return Unfinished(key, moment, moment, tables)
