"""Write Conveyor services in Python: sources, transforms, lookups and sinks."""

from ._runtime.server import Server, run, serve
from .context import Context
from .errors import (
    Busy,
    CodecError,
    ConfigError,
    DefinitionError,
    Outcome,
    Partial,
    PushError,
    Reject,
    Retry,
    SdkError,
    ServeError,
)
from .handlers.decorators import sink, transform
from .handlers.lookups import Lookup, lookup
from .handlers.sinks import Sink
from .handlers.sources import Source, source
from .handlers.transforms import Transform
from .push_client import PushClient
from .push_outcome import PushOutcome
from .record import Record
from .source_events import Advance, Backlog, Unreadable

__all__ = [
    "Advance",
    "Backlog",
    "Busy",
    "CodecError",
    "ConfigError",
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
    "Unreadable",
    "lookup",
    "run",
    "serve",
    "sink",
    "source",
    "transform",
]

__version__: str
