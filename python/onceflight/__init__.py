"""onceflight: for each key at most one caller does the work, and every other has its outcome.

from onceflight import Table

with Table(completed_ttl=0.5) as table:
    page = table.run("GET /", lambda: fetch("/"))
"""

from . import no_result as no_result
from ._native import Key
from ._library import VERSION as _VERSION
from ._native import lib as _lib
from ._operators import Record
from ._records import Unreadable
from .aio import AsyncTable
from .dedupe import dedupe
from .errors import (
    BufferTooSmall,
    CalleeFailed,
    Cancelled,
    Closed,
    Conflict,
    Expired,
    Fenced,
    Forked,
    FormatError,
    InvalidArgument,
    Malformed,
    Mismatch,
    NotKept,
    NothingHappened,
    NullArgument,
    OnceflightError,
    Overloaded,
    Panic,
    SeqStale,
    Stale,
    StoreFailed,
    Timeout,
    TooLarge,
    Unknown,
    Unrecorded,
    Unsupported,
    WindowFull,
    WouldDeadlock,
)
from .fingerprint import fingerprint, request_key
from .outcome import BYPASS, Begun, Bypass, Lead, LeadDetails, Response
from .sessions import SessionResponse, Sessions, SessionStats
from .statements import sql
from .table import Stats, Table

__version__ = _VERSION
library_version: str = _lib.version_string().decode()

__all__ = [
    "AsyncTable", "BYPASS", "Begun", "BufferTooSmall", "Bypass", "CalleeFailed", "Cancelled", "Closed",
    "Conflict", "Expired", "Fenced", "Forked", "FormatError", "InvalidArgument", "Key", "Lead", "LeadDetails",
    "Malformed", "Mismatch", "NotKept", "NothingHappened", "NullArgument", "OnceflightError", "Overloaded", "Panic", "Record",
    "Response", "SeqStale", "SessionResponse", "SessionStats", "Sessions", "Stale", "Stats", "StoreFailed", "Table",
    "Timeout", "TooLarge", "Unknown", "Unreadable", "Unrecorded", "Unsupported", "WindowFull", "WouldDeadlock",
    "dedupe", "fingerprint", "library_version", "request_key", "sql",
]  # fmt: skip
