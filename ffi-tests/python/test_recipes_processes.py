"""Tries to make the workers of docs/stores/processes.md lose or repeat an event."""

import pytest
from recipe_programs import (
    BURST,
    PYTHON_GATE,
    PYTHON_LEASE,
    SHORT_LEASE,
    RecipeTest,
    finish_together,
    outlast_the_lease,
    python_command,
)
from recipe_text import before, block_of, edited

HANDLING = "handling the event"
RESULT = "invoice 7 is paid"


class EventCases:
    """The tests for every language. A subclass has the `program`, and a `command` that runs it."""

    def deliver(self, event="evt_42", service="billing", **options):
        return self.spawn(self.command(edited(self.program(), {"billing": service})), event, **options)

    def test_each_service_handles_the_event_once(self):
        for expected in ([HANDLING, RESULT], [RESULT]):
            for service in ("billing", "shipping"):
                self.assertEqual(self.deliver(service=service).finish(), expected, service)

    @pytest.mark.nightly
    def test_a_failed_event_is_handled_again(self):
        self.assertNotIn(RESULT, self.deliver().wait_for(HANDLING).send("raise OSError").finish())
        self.assertEqual(self.deliver().finish(), [HANDLING, RESULT])

    @pytest.mark.nightly
    def test_a_duplicate_waits_for_slow_work(self):
        slow = self.deliver(lease=SHORT_LEASE).wait_for(HANDLING)
        duplicate = self.deliver()
        outlast_the_lease()
        self.assertEqual(duplicate.lines, [])
        self.assertEqual(finish_together([slow, duplicate]), [[HANDLING, RESULT], [RESULT]])

    @pytest.mark.nightly
    def test_one_duplicate_takes_over_from_a_killed_worker(self):
        leader = self.deliver(lease=SHORT_LEASE).wait_for(HANDLING)
        duplicates = [self.deliver() for _ in range(3)]
        leader.kill()
        finish_together(duplicates)
        self.assertEqual([duplicate.count(RESULT) for duplicate in duplicates], [1, 1, 1])
        self.assertEqual(sum(duplicate.count(HANDLING) for duplicate in duplicates), 1)

    @pytest.mark.nightly
    def test_a_burst_of_events_is_handled_at_the_same_time(self):
        workers = [self.deliver(f"evt_{number}").wait_for(HANDLING) for number in range(BURST)]
        self.assertEqual(finish_together(workers), [[HANDLING, RESULT]] * BURST)


class EventsInPython(EventCases, RecipeTest):
    command = staticmethod(python_command)

    def program(self):
        definitions = before(block_of("stores/processes.md", "python"), "if __name__")
        replacements = {'events.db"': f'events.db", {PYTHON_LEASE}', "flush=True)": f"flush=True); {PYTHON_GATE}"}
        return edited(definitions, replacements) + 'print(receive(os.environ["KEY"]))'

    @pytest.mark.nightly
    def test_a_result_that_cannot_be_stored_does_not_repeat_the_work(self):
        program = edited(self.program(), {f'"{RESULT}"': "object()"})
        leader = self.spawn(self.command(program), "evt_42")
        self.assertEqual((leader.finish().count(HANDLING), leader.process.returncode), (1, 0))
        duplicate = self.deliver().finish()
        self.assertNotIn(HANDLING, duplicate)
        self.assertIn("NotKept", duplicate[-1])
