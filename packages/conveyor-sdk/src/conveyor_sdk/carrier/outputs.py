"""Builds the frame of a transform's outputs, which inherit their identity from the inputs.

Usually each input has one output. Then `parents` is a `range`, the origin and offset columns are
reused and all paths are equal, so nothing is computed per record.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache

from conveyor_sdk.carrier.columns import is_uniform, read_u32, read_u64, write_u64
from conveyor_sdk.carrier.frame import Frame, check_frame, if_tables, pick
from conveyor_sdk.carrier.lineage import mix, output_paths
from conveyor_sdk.carrier.table_paths import table_output_paths


def derive(
    inputs: Frame,
    body: bytes,
    lengths: bytes,
    parents: Sequence[int],
    stage: str,
    *,
    rows: bytes = b"",
    by_key: bool = False,
) -> Frame:
    """Build the frame of a transform's outputs. It has attempt 1 and is not on a lane.

    Args:
        inputs: The records that the transform received.
        body: The outputs, as a run of `records` fields.
        lengths: The u32 column of their sizes.
        parents: The index of each output's input. A `range` over all inputs is fastest.
        stage: The ID of the transform's stage.
        rows: The u32 column of their numbers of rows, if some are tables.
        by_key: Whether the stage splits its tables into key buckets.

    Raises:
        MalformedFrame: The arguments are inconsistent.
    """
    frame = Frame(
        count=len(parents),
        lengths_column=lengths,
        origin_indexes_column=pick("I", inputs.origin_indexes_column, parents),
        offsets_column=pick("Q", inputs.offsets_column, parents),
        paths_column=_output_paths(inputs, parents, stage),
        key_hashes_column=b"",
        origins=inputs.origins,
        body=body,
        traceparent=inputs.traceparent,
        rows_column=rows and if_tables(rows),
    )
    check_frame(frame)
    if frame.rows_column:
        paths = table_output_paths(parents, inputs.paths, read_u32(rows), stage, by_key=by_key)
        frame.paths_column = write_u64(paths)
    return frame


def derive_one(parent: Frame, body: bytes, stage: str, traceparent: str) -> Frame:
    """Like `derive`, for a single output of a single record. The output is not a table.

    Args:
        parent: The input record.
        body: The output.
        stage: The ID of the transform's stage.
        traceparent: The output's trace context.
    """
    path = mix(int.from_bytes(parent.paths_column, "little"), stage, 0)
    return Frame(
        1,
        len(body).to_bytes(4, "little"),
        parent.origin_indexes_column,
        parent.offsets_column,
        path.to_bytes(8, "little"),
        b"",
        parent.origins,
        body,
        traceparent=traceparent,
    )


def _output_paths(inputs: Frame, parents: Sequence[int], stage: str) -> bytes:
    """Return the paths of a stage's outputs as a column."""
    column = inputs.paths_column
    if is_uniform(column) and (isinstance(parents, range) or len(set(parents)) == len(parents)):
        path = read_u64(column)[0] if column else 0
        return write_u64([mix(path, stage, 0)]) * len(parents)
    return write_u64(output_paths(parents, inputs.paths, stage))


def parents_of(parents: Sequence[int]) -> Sequence[int]:
    """Return `parents` as a `range` if each output has the same index as its input."""
    every = range(len(parents))
    return every if parents == _listed(len(parents)) else parents


@lru_cache(maxsize=64)
def _listed(count: int) -> list[int]:
    return list(range(count))
