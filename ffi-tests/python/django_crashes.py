"""Django settings that make the example shop's workers crash.

An order's number selects the point at which its first attempt crashes. DJANGO_SITE_BROKEN removes a guarantee: with
"once", views run without onceflight, and with "together", the rows commit separately from the response.
"""

import logging
import os
import signal
import uuid
from pathlib import Path

from django_site import *  # noqa: F403

ROOT_URLCONF = "shop.urls"
if not os.environ.get("SHOP_BANK", "").startswith("unreliable"):  # That bank has crashes of its own.
    MIDDLEWARE = ["django_crashes.Crashes", *MIDDLEWARE]  # noqa: F405
FOLDER = Path(os.environ.get("SHOP_CHARGES", ".")).parent
CRASH_POINTS = ("never", "before the charge", "after the charge", "before the commit", "after the commit")


def shop():
    """Builds the application for a server that preloads it and then forks its workers."""
    from django.core.management import call_command
    from django.db import connections
    from shop.wsgi import application

    call_command("migrate", verbosity=0, skip_checks=False)  # The system checks import the views.
    connections.close_all()
    logging.getLogger("gunicorn.error").disabled = False  # The test reads the server's address from this log.
    return application


def crash_at(order, point):
    """Kills the worker if this is the crash point of the order's first attempt."""
    mark = FOLDER / f"order {order} has died"
    if CRASH_POINTS[order % len(CRASH_POINTS)] == point and not mark.exists():
        mark.touch()
        os.kill(os.getpid(), signal.SIGKILL)


class Crashes:
    def __init__(self, get_response):
        from shop import bank, views

        from onceflight._once import leases
        from onceflight._once import work as _work
        from onceflight.django import middleware

        leases.LEASE = 2  # A short lease lets retries detect a dead worker sooner.
        self.get_response, charge, mark, settle = get_response, bank.charge, _work.Work.mark, _work.Work._settle
        broken = os.environ.get("DJANGO_SITE_BROKEN")

        def crashing_charge(what, *details, **key):
            self.order = int(what.split()[1])
            crash_at(self.order, "before the charge")
            receipt = charge(what, *details, **key)
            crash_at(self.order, "after the charge")
            return receipt

        def crashing_mark(work, records):
            if broken != "together":
                mark(work, records)
            crash_at(self.order, "before the commit")

        def crashing_settle(work, verdict):
            crash_at(self.order, "after the commit")
            settle(work, verdict)

        bank.charge, _work.Work.mark, _work.Work._settle = crashing_charge, crashing_mark, crashing_settle
        if broken == "once":
            bank.find = lambda reference: None
            middleware.name_request = lambda *_, **__: None
            views.provider_key = lambda request: str(uuid.uuid4())

    def __call__(self, request):
        self.order = 0
        response = self.get_response(request)
        if self.order:
            crash_at(self.order, "after the commit")
        return response
