"""Transactional destinations, in which each record takes effect exactly once."""

from .database import Database, Transaction
from .delta.destination import DeltaDestination
from .delta.rows import Rows
from .files.destination import FileDestination, Files
from .kafka.destination import KafkaDestination, Messages
from .objects.destination import ObjectStoreDestination
from .objects.rows import Objects
from .postgresql.database import PostgresDatabase
from .postgresql.schema import postgresql_ddl
from .sqlite.database import SqliteDatabase
from .two_phase import PendingRows, TwoPhaseDestination, TwoPhaseTarget

__all__ = [
    "Database",
    "DeltaDestination",
    "FileDestination",
    "Files",
    "KafkaDestination",
    "Messages",
    "ObjectStoreDestination",
    "Objects",
    "PendingRows",
    "PostgresDatabase",
    "Rows",
    "SqliteDatabase",
    "Transaction",
    "TwoPhaseDestination",
    "TwoPhaseTarget",
    "postgresql_ddl",
]
