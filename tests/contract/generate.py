"""Generates random scenarios for a single caller. They have no expectations, because all targets must agree.

The generator avoids the deliberate differences between languages and the corrections since the previous release, which
the written scenarios cover. It also avoids results that depend on the speed of the machine.
"""

from __future__ import annotations

import random
from collections import Counter

STEPS = 25

# A third failed refresh would start the backoff, whose end depends on the clock.
MAX_FAILURES = 2


def generate(seed: int, is_memory: bool) -> str:
    """Returns the text of one scenario."""
    rng = random.Random(seed)
    mode = rng.choice(["", "", "at_most_once", "stale_for=1h", "renew_before=1h", "stale_for=1h renew_before=1h"])
    refreshes = mode not in ("", "at_most_once")
    fingerprints = rng.choice([[""], ["", "fingerprint=a", "fingerprint=b"]])
    # In Python, `run` and `insert` cache objects while `begin` caches bytes, so a scenario does not mix them.
    verb = rng.choice(["run", "begin"])
    operations = ["forget {key}", *(["get {key}", "clear"] if is_memory else ["evict {key}"])]
    if verb == "run" and is_memory:
        operations.append("insert {key} {value}")
    if verb == "begin":
        failures = ["cancel", "abandon", "decline"]
    else:
        failures = [] if refreshes or len(fingerprints) > 1 else ["fail {value}"]
    # A TTL of an hour makes a result due for a refresh at once if the table has `renew_before`.
    ttls = ["", "", "ttl=1h", "ttl=10ms", *([] if refreshes else ["ttl=0"])]

    lines = [f"scenario seed {seed}", f"table ttl=2h {mode}"]
    failure_counts: Counter[str] = Counter()
    for number in range(STEPS):
        key = rng.choice("kl")
        if rng.random() < 0.3:
            line = rng.choice(operations)
        else:
            ending = "return {value}"
            if failures and rng.random() < 0.3 and not (refreshes and failure_counts[key] == MAX_FAILURES):
                ending = rng.choice(failures)
                failure_counts[key] += 1
            line = f"{verb} {key} {rng.choice(ttls)} {rng.choice(fingerprints)} then {ending}"
        lines.append(line.format(key=key, value=f"v{number}"))
        if "ttl=10ms" in line:
            lines.append("sleep 30ms")
    return "\n".join([*lines, "executions", "fences"])
