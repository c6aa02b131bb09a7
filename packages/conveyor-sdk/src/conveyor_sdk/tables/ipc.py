"""The payload of a table: an Arrow IPC stream."""

from __future__ import annotations

import pyarrow as pa

from conveyor_sdk.errors import CodecError


class _Parts(list[bytes]):
    """A file that keeps the buffers written to it, so that a table is copied only once."""

    closed = False
    write = list.append


def encode(table: pa.Table, compression: str | None = None) -> bytes:
    """Serialize a table. Compression costs more CPU time than it saves."""
    stream = _Parts()
    options = pa.ipc.IpcWriteOptions(compression=compression) if compression else None
    with pa.ipc.new_stream(pa.PythonFile(stream, "w"), table.schema, options=options) as writer:
        writer.write_table(table)
    return b"".join(stream)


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
