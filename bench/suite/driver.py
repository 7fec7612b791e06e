"""The process that measures a part in Python: python -m bench.suite.driver PART FILE [--quick]."""

from __future__ import annotations

import signal
import sys
from pathlib import Path

from bench.overload import contest as overload
from bench.payments import load
from bench.shared_cache import disk, tier, values
from bench.suite import followers, footprint, job, languages, parts, proxy
from bench.suite.rounds import Recorder
from bench.suite.workspace import Workspace
from bench.throughput import contest as throughput

PARTS = {
    "followers": followers.measure,
    "native": languages.native,
    "python": languages.python,
    "arguments": languages.python_arguments,
    "results": languages.python_results,
    "footprint": footprint.measure,
    "redis": languages.python_with_redis,
    "tier": tier.measure,
    "disk": disk.measure,
    "values": values.measure,
    "job": job.measure,
    "proxy": proxy.measure,
    "payments": load.measure,
    "throughput": throughput.measure,
    "overload": overload.measure,
}

if __name__ == "__main__":
    # Exiting through an exception stops the part's servers and removes its temporary files.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    name, file, *flags = sys.argv[1:]
    PARTS[name](Recorder(Workspace(quick="--quick" in flags), Path(file), parts.PARTS[name].rounds))
