"""Flights over Redis through Python: onceflight beside AWS Powertools' idempotency with its Redis layer.

bench/suite/languages.py runs these contestants.

Needs onceflight's package and library (PYTHONPATH, ONCEFLIGHT_LIBRARY, built with the feature `redis`), and in
the same interpreter `pip install "aws-lambda-powertools[redis]" boto3`: powertools imports boto3 whatever the
store.

A flight is one call with a fresh key of 32 characters and a response of 64; a replay is the same call again. The
contestants take turns in rounds, each with a connection of its own; figures are medians over the rounds.
Powertools doesn't wait for a flight in progress, nor fence a late one: what it does is less.
"""

import os
import time
import warnings
from typing import Callable, List

RESPONSE = "r" * 64
TTL = 3600

Call = Callable[[str], object]


def onceflight(url: str) -> Call:
    from onceflight import Table

    table = Table(url, completed_ttl=TTL)
    return lambda key: table.run(key, lambda: RESPONSE, fingerprint=b"9" * 16)


def powertools(url: str) -> Call:
    os.environ.setdefault("POWERTOOLS_SERVICE_NAME", "bench")
    warnings.simplefilter("ignore")  # outside of Lambda nothing tells it how much time is left
    import redis
    from aws_lambda_powertools.utilities.idempotency import IdempotencyConfig, idempotent_function
    from aws_lambda_powertools.utilities.idempotency.persistence.redis import CachePersistenceLayer

    layer = CachePersistenceLayer(client=redis.Redis.from_url(url))
    config = IdempotencyConfig(expires_after_seconds=TTL)

    @idempotent_function(data_keyword_argument="key", persistence_store=layer, config=config)
    def work(key: str) -> str:
        return RESPONSE

    return lambda key: work(key=key)


def laps(call: Call, keys: List[str]) -> List[float]:
    """Microseconds of each call."""
    took = []
    for key in keys:
        start = time.perf_counter()
        if call(key) != RESPONSE:
            raise SystemExit("a call didn't return the response")
        took.append((time.perf_counter() - start) * 1e6)
    return took
