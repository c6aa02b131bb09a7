"""Resumable readers for use in sources: CSV, JSON lines and Parquet files, and Kafka topics."""

from .csv.rows import csv_rows
from .csv.tables import csv_tables
from .jsonl.tables import jsonl_tables
from .kafka.topic import KafkaTopic
from .parquet import parquet_tables
from .row_offsets import RowOffsets

__all__ = [
    "KafkaTopic",
    "RowOffsets",
    "csv_rows",
    "csv_tables",
    "jsonl_tables",
    "parquet_tables",
]
