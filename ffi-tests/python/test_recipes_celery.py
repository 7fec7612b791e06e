"""Tests the programs of examples/celery_tasks with prefork workers on a private Redis."""

import os
import runpy
import signal
import sqlite3
import subprocess
import sys
import threading
from types import SimpleNamespace
from unittest import mock

import pytest
from recipe_programs import BURST_KEYS, SHORT_LEASE, RecipeTest, free_port, poll
from recipe_text import edited, example

from stores import LOCKER
from support import PATIENCE, Thread, python

pytestmark = pytest.mark.nightly

TIME_LIMIT = 5
# The tests pass the name of the work as the order or the customer, and each task records its final state.
WORK = """
from celery.signals import task_postrun

send_invoice = work

@task_postrun.connect
def record_state(state, args, **details):
    work.record(state, args[0])
"""
# Each task allows three retries, in one of Celery's usual ways.
LIMITED_TASKS = """
def send_mail(order):
    work(order)
    if order.startswith("undeliverable"):
        raise ConnectionError

def mail(order):
    table.run(("mail", order), partial(send_mail, order), timeout=0, serializer=no_result)

@app.task(base=RetriedTask, autoretry_for=(ConnectionError,), max_retries=3)
def with_attribute(order):
    mail(order)

@app.task(base=RetriedTask, autoretry_for=(Exception,), retry_kwargs={"max_retries": 3})
def with_retry_kwargs(order):
    mail(order)

@app.task(base=RetriedTask, bind=True)
def with_call(self, order):
    try:
        mail(order)
    except Exception:
        raise self.retry(max_retries=3)
"""
FLASK_TASK_CLASS = """
import flask

class TaskInContext(app.Task):
    def __call__(self, *arguments):
        with flask.Flask("shop").app_context():
            return self.run(*arguments)

app.Task = TaskInContext
"""


class CeleryTasks(RecipeTest):
    def setUp(self):
        super().setUp()
        self.port = free_port()
        self.spawn(["redis-server", "--bind", "127.0.0.1", "--port", self.port, "--save", ""]).wait_for_port(self.port)

    def service(self, name="billing", lease=None, changes=None):
        """Installs both programs, and loads them as the application that queues tasks would."""
        replacements = {":6379": f":{self.port}", "RETRY_DELAY = 10": "RETRY_DELAY = 0.5", **(changes or {})}
        invoices = edited(example("celery_tasks/celery_tasks.py") + WORK, replacements)
        exports = edited(example("celery_tasks/celery_exports.py"), {"celery_tasks": f"{name}_tasks"})
        programs = {
            f"{name}_tasks": self.configured(invoices, name, lease),
            f"{name}_exports": exports + "write_export = work",
        }
        tasks = SimpleNamespace()
        # Celery would otherwise register each task with the applications of later tests too.
        with mock.patch("celery.app.base.connect_on_app_finalize"):
            for module, program in programs.items():
                names = runpy.run_path(str(self.install(module, program)), run_name=module)
                sys.modules[module] = SimpleNamespace(**names)  # The second program imports the first.
                self.addCleanup(sys.modules.pop, module)
                vars(tasks).update(names)
            tasks.app.finalize()
        self.addCleanup(tasks.table.close)
        self.addCleanup(tasks.app.close)
        self.assertEqual(tasks.app.conf.broker_url, f"redis://127.0.0.1:{self.port}", "unset CELERY_BROKER_URL")
        return tasks

    def worker(self, name="billing", flags=(), program="exports"):
        module = f"{name}_{program}"
        return self.python("-m", "celery", "-A", module, "worker", "--concurrency", 3, "--without-mingle", *flags)

    def queued(self, tasks):
        with tasks.app.connection() as connection:
            return connection.default_channel.client.llen(tasks.app.conf.task_default_queue)

    def expire_visibility_timeout(self, tasks):
        """Redelivers the unacknowledged tasks, as any worker does after an hour."""
        # Nothing would be redelivered while a worker holds the default mutex.
        options = {"visibility_timeout": 0, "unacked_mutex_key": "mutex of the test"}
        with tasks.app.connection(transport_options=options) as connection:
            connection.default_channel.qos.restore_visible(interval=1)

    def begin_held_tasks(self, tasks):
        """Starts an invoice and an export that stay in progress, and returns the IDs of their processes."""
        self.work.hold("order")
        self.work.hold("customer")
        tasks.invoice.delay("order")
        tasks.request_export("customer")
        return [self.until_recorded("began", name) for name in ("order", "customer")]

    def finish_second_attempts(self):
        for name in ("order", "customer"):
            self.work.release(name)
        for name in ("order", "customer"):
            self.until_recorded("SUCCESS", name)
            self.assert_runs(name, began=2)

    def test_each_service_runs_a_burst_with_duplicates_once(self):
        for count, service in enumerate(("billing", "shipping"), start=1):
            tasks = self.service(service)
            for name in sorted(2 * BURST_KEYS):
                tasks.invoice.delay(name)
                tasks.request_export(name)  # An order and a customer may have the same ID.
            self.assertEqual(self.queued(tasks), 3 * len(BURST_KEYS))
            self.worker(service)
            for name in BURST_KEYS:
                self.until_recorded("SUCCESS", name, 3 * count)
                self.assert_runs(name, began=2 * count, done=2 * count)

    def test_failed_task_can_be_queued_again(self):
        tasks = self.service()
        self.worker()
        for name, enqueue in (("order", tasks.invoice.delay), ("customer", tasks.request_export)):
            self.work.fail_once(name)
            enqueue(name)
            self.until_recorded("FAILURE", name)
            enqueue(name)
            self.until_recorded("SUCCESS", name)
            self.assert_runs(name, began=2)

    def test_duplicates_of_slow_tasks_retry_beyond_the_lease_and_their_time_limit(self):
        tasks = self.service(lease=SHORT_LEASE)
        self.worker()
        self.begin_held_tasks(tasks)
        tasks.invoice.apply_async(["order"], time_limit=TIME_LIMIT)
        tasks.request_export("customer")
        for name in ("order", "customer"):
            self.until_recorded("RETRY", name, 3 * SHORT_LEASE)  # A task retries at most twice per second.
            self.assert_runs(name, done=0)
        with mock.patch.object(tasks.export, "apply_async", side_effect=AssertionError("an export is waiting")):
            tasks.request_export("customer")
        for name in ("order", "customer"):
            self.work.release(name)
            self.until_recorded("SUCCESS", name, 2)
        self.assert_runs("order")
        self.assert_runs("customer", began=2, done=2)

    def test_invoice_that_outlasts_the_visibility_timeout_is_sent_once(self):
        tasks = self.service()
        self.worker()
        self.work.hold("order")
        tasks.invoice.delay("order")
        self.until_recorded("began", "order")
        self.expire_visibility_timeout(tasks)
        self.until_recorded("RETRY", "order")
        self.work.release("order")
        self.until_recorded("SUCCESS", "order", 2)
        self.assert_runs("order")

    def check_time_limit(self, **limit):
        tasks = self.service(lease=SHORT_LEASE)
        self.worker()
        for name, task in (("order", tasks.invoice), ("customer", tasks.export)):
            self.work.hold(name)
            task.apply_async([name], **limit)
            self.until_recorded("began", name)
        self.begin_held_tasks(tasks)
        for name in ("order", "customer"):
            self.until_recorded("began", name, 2)
        self.finish_second_attempts()

    def test_next_task_does_the_work_after_a_soft_time_limit(self):
        self.check_time_limit(soft_time_limit=TIME_LIMIT)

    def test_next_task_does_the_work_after_a_hard_time_limit(self):
        self.check_time_limit(time_limit=TIME_LIMIT)

    def test_tasks_of_killed_pool_processes_are_not_lost(self):
        tasks = self.service(lease=SHORT_LEASE)
        self.worker()
        for process in self.begin_held_tasks(tasks):
            os.kill(process, signal.SIGKILL)
        self.finish_second_attempts()

    def test_tasks_of_a_killed_worker_survive_a_lease_that_exceeds_their_time_limit(self):
        tasks = self.service(lease=4 * TIME_LIMIT)
        worker = self.worker()
        self.begin_held_tasks(tasks)
        worker.kill()
        self.expire_visibility_timeout(tasks)
        self.worker(flags=["--time-limit", TIME_LIMIT])
        self.finish_second_attempts()

    def test_export_that_has_lost_its_lock_is_repeated(self):
        """The late export may have overwritten a newer one with old data."""
        tasks = self.service()
        self.worker()
        self.work.hold("customer")
        tasks.export.delay("customer")
        self.until_recorded("began", "customer")
        self.assertEqual(tasks.table.evict_scope("billing"), 1)
        self.work.release("customer")
        self.until_recorded("SUCCESS", "customer")
        self.assert_runs("customer", began=2, done=2)

    def test_change_is_exported_while_an_earlier_request_is_stalled(self):
        tasks = self.service()
        self.worker()
        resume = threading.Event()
        self.addCleanup(resume.set)
        enqueue = tasks.export.delay

        def enqueue_and_stall(customer):
            enqueue(customer)
            resume.wait()

        with mock.patch.object(tasks.export, "delay", enqueue_and_stall):
            stalled = Thread(tasks.request_export, "customer")
            self.until_recorded("SUCCESS", "customer")
        second = Thread(tasks.request_export, "customer")
        poll(lambda: not second.is_alive() or tasks.table.stats().waiting, "the second request")
        resume.set()
        stalled.result()
        second.result()
        self.until_recorded("SUCCESS", "customer", 2)
        tasks.request_export("customer")
        self.until_recorded("SUCCESS", "customer", 3)
        self.assert_runs("customer", began=3, done=3)

    def test_request_succeeds_if_its_queued_export_cannot_be_recorded(self):
        tasks = self.service()
        enqueue = tasks.export.delay
        connection = sqlite3.connect(self.folder / "tasks.db", timeout=PATIENCE)
        self.addCleanup(connection.close)
        failures = {
            "lost lease": lambda: tasks.table.evict_scope("billing"),
            "locked store": lambda: connection.in_transaction or connection.execute("BEGIN IMMEDIATE"),
        }

        def enqueue_and_fail(customer):
            enqueue(customer)
            failures[customer]()

        with mock.patch.object(tasks.export, "delay", enqueue_and_fail):
            for customer in failures:
                with self.subTest(customer):
                    tasks.request_export(customer)
        connection.rollback()
        self.worker()
        for customer in failures:
            self.until_recorded("done", customer)

    def test_tasks_survive_an_unavailable_store(self):
        tasks = self.service()
        self.worker()
        tasks.invoice.delay("first")
        self.until_recorded("SUCCESS", "first")
        locker = python("-c", LOCKER, str(self.folder / "tasks.db"), stdin=subprocess.PIPE)
        with locker:
            self.assertEqual(locker.stdout.readline(), "locked\n")
            tasks.invoice.delay("order")
            tasks.request_export("customer")
            self.until_recorded("RETRY", "order")
        for name in ("order", "customer"):
            self.until_recorded("SUCCESS", name)
            self.assert_runs(name)

    def test_tasks_outlast_a_long_outage_of_the_store(self):
        self.start_store("postgres")
        tasks = self.service()
        self.worker()
        with self.long_outage():
            tasks.invoice.delay("order")
            tasks.request_export("customer")
        for name in ("order", "customer"):
            self.until_recorded("SUCCESS", name)
            self.assert_runs(name)

    def test_first_program_alone_sends_an_invoice_once_across_a_restart(self):
        tasks = self.service()
        for count in (1, 2):
            worker = self.worker(program="tasks")
            tasks.invoice.delay("order")
            self.until_recorded("SUCCESS", "order", count)
            worker.kill()
        self.assert_runs("order")

    def test_task_that_limits_its_own_retries_still_waits_for_its_key(self):
        tasks = self.service(changes={WORK: WORK + LIMITED_TASKS})
        self.worker(flags=["--concurrency", 1])  # A limit that Celery kept in this process would affect later tasks.
        for task in (tasks.with_attribute, tasks.with_retry_kwargs, tasks.with_call):
            for outcome, state, runs in (("undeliverable", "FAILURE", 4), ("delivered", "SUCCESS", 1)):
                order = f"{outcome}_{task.__name__}"
                with tasks.table.begin(("mail", order)) as lead:
                    task.delay(order)
                    self.until_recorded("RETRY", order, 5)
                    lead.cancel()
                self.until_recorded(state, order)
                self.assert_runs(order, began=runs, done=runs)

    def test_task_runs_in_the_context_of_its_flask_application(self):
        changes = {
            "class RetriedTask": f"{FLASK_TASK_CLASS}\nclass RetriedTask",
            "send_invoice = work": "send_invoice = lambda order: work(flask.current_app.name)",
        }
        self.service(changes=changes).invoice.delay("order")
        self.worker()
        self.until_recorded("done", "shop")

    def test_broker_outage_does_not_block_later_exports_with_at_most_once(self):
        tasks = self.service(changes={"scope=SERVICE": "scope=SERVICE, at_most_once=True"})
        with mock.patch.object(tasks.export, "delay", side_effect=ConnectionError):
            self.assertRaises(ConnectionError, tasks.request_export, "customer")
        tasks.request_export("customer")
        self.worker()
        self.until_recorded("SUCCESS", "customer")
        self.assert_runs("customer")
