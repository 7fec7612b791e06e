"""The classic exercise: a server that remembers, for each client, its latest response.

    ClientTracker: register_request, record_response, gc_expired_sessions
    DedupKVStore:  a key-value store that executes no request twice

A request whose number is up to the client's latest gets a cached response; any other is executed. Threads may
share both. In a cluster the tracker is a part of the replicated state machine: requests and their time come from
the log, and the sessions' snapshot goes into the machine's own.
"""

import json
import threading
import time

from onceflight import Sessions, typed_json

UNLIMITED = 2**62  # bytes
MOST_CLIENTS = 2**32 - 2  # which no memory has room for
LARGEST = 2**31  # bytes of one response


class ClientTracker:
    """Only time ends a session: however many clients there are, none is forgotten to make room."""

    def __init__(self, session_timeout=300):
        self.session_timeout = session_timeout
        self.sessions = Sessions(
            timeout_ms=max(1, round(session_timeout * 1000)),
            max_sessions=MOST_CLIENTS,
            max_response_len=LARGEST,
            max_session_bytes=UNLIMITED,
            max_bytes=UNLIMITED,
        )

    def register_request(self, client_id, seq, operation):
        """(is_dup, cached_response or None)."""
        cached = self.sessions.peek(*self._request(client_id, seq))
        if cached is None:
            return False, None
        response, lost = typed_json.loads(cached.data)
        if lost:
            raise ValueError(f"this request was executed, but its response can't be repeated: {lost.decode()}")
        return True, response

    def record_response(self, client_id, seq, response):
        try:
            kept = typed_json.dumps((response, b""))
        except Exception as error:  # it was executed
            kept = typed_json.dumps((None, str(error).encode()))
        request, now_ms = self._request(client_id, seq), self._now_ms()
        self.sessions.apply(*request, kept.encode, now_ms=now_ms)

    def gc_expired_sessions(self):
        """Returns how many there were."""
        return self.sessions.expire(self._now_ms())

    @staticmethod
    def _request(client_id, seq):
        # Here, since what is found wrong after the execution would be executed again by each retry.
        if not isinstance(seq, int) or not 0 <= seq < 2**64 - 2:
            raise ValueError(f"a request's number is an integer from 0 on, below 2**64 - 2, not {seq!r}")
        # The library's numbers start at 1, a client's may start at 0.
        return json.dumps(client_id), Sessions.SEQUENTIAL, seq + 1

    @staticmethod
    def _now_ms():
        # Not the wall clock: a step of it would expire everybody. In a cluster it is ``Sessions.clock``.
        return round(time.monotonic() * 1000)


class DedupKVStore:
    def __init__(self, kv_store, tracker):
        self.kv = kv_store
        self.tracker = tracker
        self.lock = threading.Lock()  # a state machine executes one request after the other
        self.executed = 0

    def handle_request(self, client_id, seq, operation):
        with self.lock:
            is_dup, response = self.tracker.register_request(client_id, seq, operation)
            if not is_dup:
                response = self.execute(operation)
                self.tracker.record_response(client_id, seq, response)
            return response

    def execute(self, operation):
        """A wrong operation raises an exception before anything is changed, and its number stays free."""
        kind, key = operation["type"], operation["key"]
        if kind == "write":
            self.kv[key] = operation["value"]
        elif kind == "append":  # twice would show
            self.kv[key] = self.kv.get(key, "") + operation["value"]
        elif kind != "read":
            raise ValueError(f"no such operation: {kind} (there are read, write and append)")
        self.executed += 1
        return {"type": kind + "_ok", "value": self.kv.get(key)}


if __name__ == "__main__":
    store = DedupKVStore({}, ClientTracker(session_timeout=300))
    requests = [
        ("c1", 1, {"type": "append", "key": "x", "value": "a"}),
        ("c1", 1, {"type": "append", "key": "x", "value": "a"}),  # a retry
        ("c2", 1, {"type": "append", "key": "x", "value": "b"}),
        ("c1", 2, {"type": "read", "key": "x"}),
        ("c1", 2, {"type": "read", "key": "x"}),
    ]
    for request in requests:
        print(*request[:2], store.handle_request(*request)["value"])
    print(f"{len(requests)} requests, {store.executed} executed")
    print(f"{store.tracker.gc_expired_sessions()} of 2 sessions expired")
