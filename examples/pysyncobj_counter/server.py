"""One running node, which proposes the requests of clients."""

from __future__ import annotations

from pathlib import Path

from counter import Counter
from pysyncobj import SyncObj, SyncObjConf, SyncObjException

from onceflight import OnceflightError

REQUEST_TIMEOUT_SECONDS = 2
RECONNECT_SECONDS = 0.2


class Server:
    def __init__(self, address: str, peers: list[str], directory: Path, counter: Counter) -> None:
        """Starts with an empty counter. PySyncObj rebuilds it from the snapshot and the log in `directory`."""
        directory.mkdir(exist_ok=True)
        self.counter = counter
        self.dump_file = directory / "snapshot"
        options = SyncObjConf(
            bindAddress=address,
            connectionRetryTime=RECONNECT_SECONDS,
            journalFile=str(directory / "log"),
            fullDumpFile=str(self.dump_file),
            useFork=False,  # A forked child cannot pickle the sessions.
            onStateChanged=lambda old_role, new_role: counter.sessions.start_clock(),
        )
        self.raft = SyncObj(address, peers, options, consumers=[counter])

    def is_leader(self) -> bool:
        return bool(self.raft._isLeader())

    def serve(self, method: str, *arguments: object) -> int | OnceflightError | None:
        """Returns the result of a replicated method, or None if this node is not the leader or the request timed
        out. The request may then have been executed or not.
        """
        if not self.is_leader():
            return None
        propose = getattr(self.counter, method)
        now_ms = self.counter.sessions.clock()
        try:
            response: int | OnceflightError = propose(*arguments, now_ms, sync=True, timeout=REQUEST_TIMEOUT_SECONDS)
        except SyncObjException:
            return None
        return response
