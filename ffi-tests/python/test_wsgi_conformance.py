"""The suite that every server with Idempotency-Key passes (tests/http/conformance), on the WSGI middleware."""

import subprocess
import sys
import unittest
from pathlib import Path

import wsgi_servers
from capi import LIBRARY, PATIENCE, ROOT
from stores import ALL

SUITE = ROOT / "tests" / "http" / "conformance"
# Every kind of server runs these cases without --all, because each reads the caller and the body in its own way.
SAFETY = ["Credentials.", "Sessions.", "test_half_a_body"]
# The library decides the rules. Without --all these cases are left, in which a middleware has to carry something over.
CARRIED = SAFETY + """
    test_01_many_clients test_04_what_no_header test_05_several test_07_another_route test_09_another test_10_another_payload
    test_13_the_query test_13_an_upload test_30_ test_31_ Origins. test_clients_never_see test_a_browser_gets test_18_others
    test_19_the_work_goes_on test_a_stream_is_kept test_a_stream_is_finished test_truncated_event_stream
    test_response_is_replayed_only_to_the_same_cookies test_a_failure_leaves_it
""".split()
# And these, of what the middlewares have in common, for one of them.
COMMON = """
    test_01_a_strict test_35_each_status test_server_can_ignore_more_fields test_19_retry_after test_22_a_lease test_38_ test_49_
    test_a_proxy_in_front
""".split()


@unittest.skipUnless(SUITE.exists(), "the suite isn't in this tree")
class Suite:
    target = None  # the server's file

    def passes(self, python, server, profile=None, store="sqlite:", brief=CARRIED):
        """The seed is fixed, because other malformed requests would mostly test the server's own parser."""
        flags = ["--target", profile or server.replace(" ", "-"), "--store", store, "--seed", "1"]
        flags += [] if ALL else ["--brief"]
        names = [] if ALL else brief
        done = subprocess.run(
            [sys.executable, str(SUITE), *flags, *names, "--", python, str(self.target), *server.split()],
            env=dict(wsgi_servers.os.environ, ONCEFLIGHT_LIBRARY=LIBRARY), timeout=20 * PATIENCE,
            stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, errors="replace",
        )  # fmt: skip
        self.assertEqual(done.returncode, 0, done.stdout)
        self.assertEqual([name for name in names if name not in done.stdout], [], "no such cases")


class Conformance(Suite, unittest.TestCase):
    target = Path(__file__).with_name("wsgi_target.py")

    def test_the_standard_librarys_server(self):
        self.passes(sys.executable, "wsgiref")

    @unittest.skipIf(ALL, "the test above has these cases")
    def test_what_the_middlewares_have_in_common(self):
        self.passes(sys.executable, "wsgiref", brief=COMMON)

    def test_waitress(self):
        python = wsgi_servers.python()
        if python is None:
            self.skipTest("no waitress")
        self.passes(python, "waitress")


if __name__ == "__main__":
    unittest.main()
