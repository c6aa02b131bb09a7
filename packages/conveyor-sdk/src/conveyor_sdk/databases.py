"""The former name of `conveyor_sdk.destinations`, with the former names of its classes."""

from conveyor_sdk.destinations import (
    Database,
    DeltaDestination,
    FileDestination,
    Files,
    KafkaDestination,
    Messages,
    Objects,
    ObjectStoreDestination,
    PendingRows,
    PostgresDatabase,
    Rows,
    SqliteDatabase,
    Transaction,
    TwoPhaseDestination,
    TwoPhaseTarget,
    postgresql_ddl,
)

DeltaDatabase = DeltaDestination
FileDatabase = FileDestination
KafkaDatabase = KafkaDestination
ObjectDatabase = ObjectStoreDestination
TwoPhaseDatabase = TwoPhaseDestination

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
