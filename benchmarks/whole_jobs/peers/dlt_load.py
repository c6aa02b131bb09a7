"""The job `load` in dlt: `python dlt_load.py load csv|adbc|import`. Prints the seconds of `run`.

csv      Yields Arrow batches, which dlt writes to CSV files and loads with COPY.
adbc     Yields Arrow batches, which dlt writes to Parquet files and loads through ADBC.
import   Passes the file to COPY without parsing it, so no step can transform its rows.
"""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import dlt
import pyarrow.csv

FLIGHTS = Path(os.environ["JOB_INPUT"], "flights.csv")
SETTINGS = {
    "RUNTIME__DLTHUB_TELEMETRY": "false",
    "DLT_DATA_DIR": str(Path("dlt").resolve()),
    # Uncompressed and rotated files, which dlt loads in parallel.
    "DATA_WRITER__DISABLE_COMPRESSION": "true",
    "DATA_WRITER__FILE_MAX_ITEMS": "250000",
}


@dlt.resource(name="flights", write_disposition="append")
def flights(method: str) -> Iterator[object]:
    batches = pyarrow.csv.open_csv(
        FLIGHTS,
        pyarrow.csv.ReadOptions(block_size=4 * 2**20),
        convert_options=pyarrow.csv.ConvertOptions(
            strings_can_be_null=True, column_types={"time_hour": pyarrow.timestamp("us", "UTC")}
        ),
    )
    if method == "import":
        yield dlt.mark.with_file_import(str(FLIGHTS), "csv", hints=batches.schema.empty_table())
    else:
        yield from batches


if __name__ == "__main__":
    os.environ.update(SETTINGS)  # dlt reads them when the pipeline is created.
    chosen = sys.argv[2]
    warehouse = dlt.destinations.postgres(os.environ["JOB_DATABASE"])
    pipeline = dlt.pipeline("load", destination=warehouse, dataset_name="dlt")
    assert not pipeline.run_context.runtime_config.dlthub_telemetry
    began = time.monotonic()
    pipeline.run(flights(chosen), loader_file_format="parquet" if chosen == "adbc" else "csv")
    print(time.monotonic() - began)
