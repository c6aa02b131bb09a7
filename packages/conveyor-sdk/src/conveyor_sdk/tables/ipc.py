"""The payload of a table: an Arrow IPC stream."""

from __future__ import annotations

import pyarrow as pa

from conveyor_sdk.errors import CodecError


def encode(table: pa.Table, compression: str | None = None) -> bytes:
    """Serialize a table. Compression costs more CPU time than it saves."""
    stream = pa.BufferOutputStream()
    options = pa.ipc.IpcWriteOptions(compression=compression) if compression else None
    with pa.ipc.new_stream(stream, table.schema, options=options) as writer:
        writer.write_table(table)
    payload: bytes = stream.getvalue().to_pybytes()
    return payload


def decode(payload: bytes) -> pa.Table:
    """Read a table without copying it.

    The table is validated in full, because a damaged offset would crash the process later.

    Raises:
        CodecError: The payload is not a valid Arrow IPC stream.
    """
    try:
        table = pa.ipc.open_stream(payload).read_all()
        table.validate(full=True)
    except (pa.ArrowException, OSError, ValueError) as error:
        raise CodecError(
            f"the payload is not a valid Arrow IPC stream ({error}); check the upstream service"
        ) from error
    return table


def compressed(payload: bytes) -> bytes:
    """Compress a result of `encode`."""
    return encode(pa.ipc.open_stream(payload).read_all(), "zstd")
