"""Databases in which each record has its effect exactly once: `database=` of handlers."""

from conveyor_sdk.databases.database import Database, Transaction
from conveyor_sdk.databases.delta import DeltaDatabase
from conveyor_sdk.databases.delta_rows import Rows
from conveyor_sdk.databases.files import FileDatabase, Files
from conveyor_sdk.databases.kafka import KafkaDatabase, Messages
from conveyor_sdk.databases.object_rows import Objects
from conveyor_sdk.databases.objects import ObjectDatabase
from conveyor_sdk.databases.postgresql import PostgresDatabase
from conveyor_sdk.databases.postgresql_schema import postgresql_ddl
from conveyor_sdk.databases.sqlite import SqliteDatabase
from conveyor_sdk.databases.two_phase import PendingRows, TwoPhaseDatabase, TwoPhaseTarget

__all__ = [
    "Database",
    "DeltaDatabase",
    "FileDatabase",
    "Files",
    "KafkaDatabase",
    "Messages",
    "ObjectDatabase",
    "Objects",
    "PendingRows",
    "PostgresDatabase",
    "Rows",
    "SqliteDatabase",
    "Transaction",
    "TwoPhaseDatabase",
    "TwoPhaseTarget",
    "postgresql_ddl",
]
