"""Warns when a store holds a function's results under the name of another module.

The function cannot use those results automatically, because a moved function is indistinguishable from another
program's function that has the same name and even the same code. The store therefore records the module in which each
function name was first seen, and the warning asks the user to pass a ``scope``.
"""

from __future__ import annotations

import atexit
import logging
import threading
from contextlib import suppress
from time import monotonic
from typing import Dict, Tuple

from .._common.green_threads import new_thread
from ..fingerprint import fingerprint
from ..table import Table

SCOPE = "onceflight: functions"
"""The scope of these records, which keeps them out of the program's own records and statistics."""
TTL = 365 * 86400
EXIT_TIMEOUT = 2.0
"""Seconds that an exiting process waits for unfinished checks."""
OTHER_MODULE = (
    "%s doesn't find the results that the store has of %s. If the function has moved, pass dedupe scope=%r."
    " If these are two functions, pass this one scope=%r"
)

log = logging.getLogger("onceflight")


class _ModuleRegistry(Table):
    _checks_store = False


_checks: Dict[Tuple[str, bytes, str], threading.Thread] = {}
"""The checks that this process has started. They are remembered because a function that is pickled by value is
decorated again for each task, and must be checked only once.
"""


def check_module(table: Table, name: str, scope: str) -> None:
    """Starts the check on a background thread. ``scope`` is the function's ``name``, prefixed with its module."""
    url = table._recipe[0]
    thread = new_thread(target=_check, args=(table, name, scope), name="onceflight-module-check", daemon=True)
    if not table._closed and _checks.setdefault((url, table._scope, scope), thread) is thread:
        with suppress(RuntimeError):  # The process is out of threads or is shutting down.
            thread.start()
            if url.startswith("sqlite:"):
                table._file_users.append(thread)


@atexit.register
def _wait_for_checks() -> None:
    """A short script would otherwise exit before its warning is logged."""
    deadline = monotonic() + EXIT_TIMEOUT
    for thread in list(_checks.values()):
        if thread.is_alive():
            thread.join(max(deadline - monotonic(), 0))


def _check(table: Table, name: str, scope: str) -> None:
    url = table._recipe[0]
    with suppress(Exception), _ModuleRegistry(url, scope=SCOPE, store_timeout=1, open_timeout=0) as registry:
        key = fingerprint(table._scope, name.encode(errors="replace")).hex()
        first = registry.run(key, lambda: scope, ttl=TTL, timeout=1)
        if first != scope:
            log.warning(OTHER_MODULE, scope, first, first, scope)
