"""Write Conveyor services in Python: sources, transforms, lookups and sinks, in ten lines each."""

from .context import Context
from .errors import (
    Busy,
    CodecError,
    DefinitionError,
    Outcome,
    Partial,
    PushError,
    Reject,
    Retry,
    SdkError,
    ServeError,
)
from .lookups import Lookup, lookup
from .push_client import PushClient
from .push_outcome import PushOutcome
from .record import Record
from .server import Server, run, serve
from .sinks import Sink, sink
from .sources import Source, source
from .transforms import Transform, transform

__all__ = [
    "Busy",
    "CodecError",
    "Context",
    "DefinitionError",
    "Lookup",
    "Outcome",
    "Partial",
    "PushClient",
    "PushError",
    "PushOutcome",
    "Record",
    "Reject",
    "Retry",
    "SdkError",
    "ServeError",
    "Server",
    "Sink",
    "Source",
    "Transform",
    "lookup",
    "run",
    "serve",
    "sink",
    "source",
    "transform",
]

__version__: str
