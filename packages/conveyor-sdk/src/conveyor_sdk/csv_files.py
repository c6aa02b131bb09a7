"""The former import path of `conveyor_sdk.readers.csv_rows`."""

from conveyor_sdk.readers.csv.rows import csv_rows

__all__ = ["csv_rows"]
