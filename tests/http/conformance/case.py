"""What the cases share."""

import functools
import json
import random
import threading
import unittest
import uuid
from concurrent.futures import ThreadPoolExecutor

from client import Gone, Reply
from differences import Difference
from origin import PATIENCE, Answer, Origin

# What clients call the service, whichever of its servers they get to.
HOST = "service.example"

# What a request sends, unless its case chooses.
BODY = b'{"cents":7}'
STORE_TIMEOUT = 2000  # milliseconds; a store that works must answer within it on a busy machine

# Options that don't disturb each other's cases. One server has all of a row, since a start takes longer than most cases.
TOGETHER = [
    {
        "docs": "https://example.org/keys",
        "strict": True,
        "strip": ["x-secret"],
        "ignore_fields": ["sent_at"],
        "keep": {"402": "nothing", "404": "response", "409": "maybe", "500": "response"},
        "max_request": 1000,
        "max_response": 1000,
    },
    {"wait_ms": 20, "retry_after_ms": 7000},
    {"optional": True, "store_timeout_ms": STORE_TIMEOUT, "payload_field": "cents"},
    {"hold": True, "store_timeout_ms": STORE_TIMEOUT},
    {"max_in_flight": 1},
]

__all__ = ["Answer", "Case", "PATIENCE", "World", "needs", "with_and_without_repeats"]


class World:
    """The origin, the store, and the servers that are running."""

    def __init__(self, target, store, send, seed, is_brief):
        self.is_brief = is_brief
        self.target, self.store, self.send = target, store, send
        self.seed = random.randrange(1 << 32) if seed is None else seed
        self.origin = Origin()
        self.usual = {}  # servers that cases share, by their options
        self.started = []
        self.lock = threading.Lock()

    def start(self, options):
        options = {"store": self.store.url, "origin": self.origin.url, **options}
        server = self.target.start(options)
        self.started.append(server)
        return server

    def shared(self, options):
        name = json.dumps(options, sort_keys=True)
        with self.lock:
            if name not in self.usual:
                self.usual[name] = self.start(options)
            return self.usual[name]

    def close(self):
        for server in self.started:
            server.kill()
        self.origin.close()


def needs(*features):
    """Skips a case on servers that lack an option, and on stores that can't do something."""

    def mark(case):
        assert not isinstance(case, type), "only a single case may be skipped"
        case.needs = features
        return case

    return mark


def with_and_without_repeats(case):
    """Runs a case on the default servers, and again on servers with the option `repeats`, if they have it."""

    @functools.wraps(case)
    def run(self):
        for self.repeats in [False, True] if self.has("repeats") else [False]:
            self.choose_key_and_path()
            with self.subTest(repeats=self.repeats):
                case(self)

    return run


class Case(unittest.TestCase):
    """A path of its own, and ways to send requests to it."""

    world = None
    maxDiff = None
    repeats = False
    """Whether this case's servers execute a request again after an unknown outcome."""

    def setUp(self):
        for feature in self.needs:
            if not self.has(feature):
                self.skipTest(f"no {feature}")
        self.choose_key_and_path()
        self.threads = ThreadPoolExecutor(64)
        self.addCleanup(self.threads.shutdown)

    def choose_key_and_path(self):
        self.key = uuid.uuid4().hex[1:]  # A whole UUID would be a unique key.
        self.path = f"/{self._testMethodName}/{self.key[:8]}"

    origin = property(lambda self: self.world.origin)
    store = property(lambda self: self.world.store)
    needs = property(lambda self: getattr(getattr(self, self._testMethodName), "needs", ()))
    principal = property(lambda self: self.world.target.profile.principal)

    @property
    def has_unique_key(self):
        """Whether this case's key is executed once across all callers."""
        return self.key.count("-") == 4 or self.differs(Difference.UNIQUE_KEYS)

    @property
    def cookies_own_key(self):
        """Whether this case's key is executed separately for other cookies."""
        return self.differs(Difference.COOKIES_IDENTIFY_CALLER) and not self.has_unique_key

    def has(self, feature):
        return feature not in self.world.target.lacks and getattr(self.store, feature, True) is not False

    def differs(self, difference):
        return difference in self.world.target.profile.differences

    def require(self, options):
        self.assertEqual([name for name in options if not self.has(name)], [], "declare these options with @needs")

    def some(self, values):
        """All values of a rule; the first and the last for a server that only passes them on."""
        return [values[0], values[-1]] if self.world.is_brief else values

    def server(self, **options):
        """One with these options, that other cases use too."""
        self.require(options)
        if self.differs(Difference.FAILURE_BLOCKS):  # then these change nothing
            options = {name: value for name, value in options.items() if name not in ("hold", "at_most_once")}
        row = next((row for row in TOGETHER if options and options.items() <= row.items()), options)
        return self.world.shared(self.with_policy({name: value for name, value in row.items() if self.has(name)}))

    def with_policy(self, options):
        return {**options, "repeats": True} if self.repeats else options

    def other_server(self):
        """Another process than `server()`, which answers a usual request alike."""
        return self.server(ignore_fields=["sent_at"]) if self.has("ignore_fields") else self.own_server()

    def own_server(self, **options):
        """One of this case's own, to be killed."""
        self.require(options)
        return self.world.start(self.with_policy(options))

    def freeze(self, server):
        """Stops it until it is thawed, and not in the middle of a renewal: nobody else could write then."""
        self.addCleanup(server.thaw)
        server.freeze()
        while self.store.is_locked():
            server.thaw()
            while self.store.is_locked():
                pass
            server.freeze()

    def send(self, method, path=None, *, key=None, header=None, body=BODY, headers=(), at=None):
        """Sends a request with this key in quotes, or with this very header."""
        header = f'"{key}"' if key is not None else header
        headers = [*headers, *([("Idempotency-Key", header)] if header is not None else [])]
        if not any(name.lower() == "host" for name, _ in headers):
            headers.insert(0, ("Host", HOST))
        at = at or self.server()
        return self.world.send(at.address, method, path or self.path, headers, body)

    def post(self, path=None, **more):
        """One with this case's key, if it isn't told otherwise."""
        if "header" not in more:
            more.setdefault("key", self.key)
        return self.send("POST", path, **more)

    def outcome(self, **more):
        """Retries until the first request has finished, and returns the reply."""
        while (reply := self.post(**more)).header("onceflight-problem") == "in-progress":
            pass
        return reply

    def head(self):
        """How a POST with this case's key begins, byte by byte; a length is still to be said."""
        lines = f'POST {self.path} HTTP/1.1\r\nHost: {HOST}\r\nIdempotency-Key: "{self.key}"\r\n'
        return lines.encode()

    def whole(self):
        """All bytes of what `post()` sends."""
        return self.head() + b"Content-Length: %d\r\n\r\n%s" % (len(BODY), BODY)

    def later(self, call, *arguments, **more):
        return self.threads.submit(call, *arguments, **more)

    def at_once(self, count, call):
        """What `count` threads get that all call at once, with their numbers."""
        barrier = threading.Barrier(count)

        def one(number):
            barrier.wait(PATIENCE)
            return call(number)

        return [done.result(PATIENCE) for done in [self.later(one, number) for number in range(count)]]

    def executed(self, count, path=None):
        """That a path was executed so often."""
        self.assertEqual(len(self.origin.executions(path or self.path)), count, "executions")

    def attempts(self, path, *numbers):
        """Which attempts the origin was told that its executions are."""
        self.executed(len(numbers), path)
        if "fences" not in self.world.target.lacks:
            told = tuple(int(done.headers["onceflight-attempt"]) for done in self.origin.executions(path))
            self.assertEqual(told, numbers)

    def told(self, reply, status=201, replayed=False, body=None):
        self.assertEqual((reply.status, reply.replayed), (status, replayed), reply)
        if body is not None:
            self.assertEqual(reply.body, body)

    def replays(self, again: Reply, first: Reply):
        """That it is the same response, told again."""
        self.assertTrue(again.replayed, again)
        self.assertEqual(again.essence, first.essence)

    def problem(self, reply, status, kind):
        """That it is this refusal, as RFC 9457 has it."""
        self.assertEqual(reply.status, status, reply)
        self.assertFalse(reply.replayed)
        self.assertEqual((reply.header("onceflight-keep"), reply.header("onceflight-problem")), ("", kind))
        self.assertEqual(reply.header("content-type"), "application/problem+json")
        told = json.loads(reply.body)
        self.assertEqual(told["status"], status)
        self.assertTrue(told["type"].endswith(kind), told)
        self.assertTrue(told["title"] and told["detail"])
        return told

    def is_blocked(self, path=None, **more):
        """Asserts that a retry is rejected, because the only execution has an unknown outcome."""
        self.problem(self.post(path, **more), 409, "outcome-unknown")
        self.executed(1, path)

    def has_crashed(self, send):
        """Returns whether the request's handler died. A server then hangs up, or responds with 500."""
        try:
            return send().status == 500
        except Gone:
            return True

    def passes(self, reply, seconds=None):
        """That it says when to try again."""
        after = int(reply.header("retry-after"))
        self.assertGreaterEqual(after, 1)
        if seconds is not None:
            self.assertEqual(after, seconds)
