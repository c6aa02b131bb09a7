"""Resumable readers for use in sources: CSV files and Kafka topics."""

from .csv.rows import csv_rows
from .kafka.topic import KafkaTopic

__all__ = [
    "KafkaTopic",
    "csv_rows",
]
