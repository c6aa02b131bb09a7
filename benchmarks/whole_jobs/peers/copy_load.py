"""The job `load` as one `COPY` of the unparsed file. Prints its seconds, including the commit."""

from __future__ import annotations

import os
import time
from pathlib import Path

import psycopg

if __name__ == "__main__":
    with psycopg.connect(os.environ["JOB_DATABASE"]) as connection:
        began = time.monotonic()
        with (
            Path(os.environ["JOB_INPUT"], "flights.csv").open("rb") as file,
            connection.cursor().copy("COPY flights FROM STDIN (FORMAT csv, HEADER)") as copy,
        ):
            while block := file.read(2**20):
                copy.write(block)
        connection.commit()
        print(time.monotonic() - began)
