"""One suite for every server that honours Idempotency-Key, over real sockets.

    python3 tests/http/conformance [flags] [NAME...] -- COMMAND...

starts the server under test by COMMAND, as often and with such options as the cases want, plays the
origin whose requests it executes, and is its client. NAMEs choose cases: those whose name has one in it.
Needs Python 3.9 or newer, and curl; nothing else.

| file | its one idea |
|-|-|
| `targets.py` | how a kind of server is told what to do |
| `profiles.py` | the options that each server lacks, and how it differs |
| `differences.py` | the manual's section for each difference |
| `skips.py`   | checks and records `skips.txt`, the list of all skipped cases |
| `origin.py`  | what is executed, counted, held up, answered as a case says |
| `client.py`  | http.client, curl, and a bare socket |
| `stores.py`  | a store is taken away, and written to by others |
| `case.py`    | what the cases share |
| `test_*.py`  | the cases, each named after its number in the list of what idempotency keys must do |
"""

import argparse
import os
import sys
import tempfile
import unittest
from pathlib import Path

import case
import client
import skips
import stores
import targets
from profiles import PROFILES


def main():
    arguments, command = sys.argv[1:], []
    if "--" in arguments:
        cut = arguments.index("--")
        arguments, command = arguments[:cut], arguments[cut + 1 :]
    usage = __doc__.partition("\n\n")[0]
    parser = argparse.ArgumentParser(prog="conformance", description=usage)
    parser.add_argument("--target", choices=PROFILES, default="core", help="the kind of server")
    parser.add_argument("--store", default="sqlite:", help="its URL; sqlite: is a new file")
    parser.add_argument("--client", choices=client.CLIENTS, default="http.client")
    parser.add_argument("--seed", type=int, help="of what is drawn at random")
    parser.add_argument("--lacks", default="", help="options, by commas, that a server of your own hasn't")
    parser.add_argument("--brief", action="store_true", help="try only some values of each rule")
    parser.add_argument("names", nargs="*")
    options = parser.parse_args(arguments)
    if not command:
        parser.error("no command that starts the server: ... -- COMMAND")

    profile = PROFILES[options.target].without(options.lacks.replace(",", " "))
    # In memory if there is such a place: a busy disk may take seconds to sync, and no case cuts the power.
    memory = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None
    with tempfile.TemporaryDirectory(dir=memory) as directory:
        world = case.World(
            target=targets.KINDS[profile.kind](command, profile),
            store=stores.at(options.store, Path(directory)),
            send=client.CLIENTS[options.client],
            seed=options.seed,
            is_brief=options.brief,
        )
        cases = chosen(options.names, world)
        try:
            result = unittest.TextTestRunner(verbosity=2).run(unittest.TestSuite(cases))
            if not result.wasSuccessful():
                for server in world.started:
                    print(server.said(), file=sys.stderr)
        finally:
            world.close()
    if not result.testsRun:
        sys.exit("no case has such a name")
    expected = skips.recorded(options.target, world.store.name).intersection(test.id() for test in cases)
    changed = expected.symmetric_difference(test.id() for test, _ in result.skipped)
    if changed and not options.lacks:
        sys.exit("\n".join(["the skipped cases differ from skips.txt:", *sorted(changed)]))
    sys.exit(not result.wasSuccessful())


def chosen(names, world):
    """The cases whose name has one of `names` in it; all, without any."""
    case.Case.world = world
    return [test for test in skips.all_tests() if not names or any(name in test.id() for name in names)]


if __name__ == "__main__":
    main()
