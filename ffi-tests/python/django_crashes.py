"""Settings for the example shop with workers that crash. An order's number selects the crash point of its first
attempt.

DJANGO_SITE_BROKEN removes a guarantee. With "once", views run without onceflight. With "together", the rows commit
before the response instead of with it.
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
PLACE = Path(os.environ.get("SHOP_CHARGES", ".")).parent
POINTS = ("never", "before the charge", "after the charge", "before the commit", "after the commit")


def shop():
    """Builds the application for a server that preloads it and then forks its workers."""
    from django.core.management import call_command
    from django.db import connections
    from shop.wsgi import application

    call_command("migrate", verbosity=0, skip_checks=False)  # the checks import the views
    connections.close_all()
    logging.getLogger("gunicorn.error").disabled = False  # which tells where it listens
    return application


def die(order, point):
    """Kills the worker if this is the crash point of the order's first attempt."""
    mark = PLACE / f"order {order} has died"
    if POINTS[order % len(POINTS)] == point and not mark.exists():
        mark.touch()
        os.kill(os.getpid(), signal.SIGKILL)


class Crashes:
    def __init__(self, get_response):
        from shop import bank, views

        from onceflight._once import leases
        from onceflight._once import work as _work
        from onceflight.django import middleware

        leases.LEASE = 2  # so that customers soon hear of a dead worker
        self.get_response, charge, mark, settle = get_response, bank.charge, _work.Work.mark, _work.Work._settle
        broken = os.environ.get("DJANGO_SITE_BROKEN")

        def charges(card, what, **key):
            self.order = int(what.split()[1])
            die(self.order, "before the charge")
            receipt = charge(card, what, **key)
            die(self.order, "after the charge")
            return receipt

        def marks(work, records):
            if broken != "together":
                mark(work, records)
            die(self.order, "before the commit")

        def settles(work, verdict):
            die(self.order, "after the commit")
            settle(work, verdict)

        bank.charge, _work.Work.mark, _work.Work._settle = charges, marks, settles
        if broken == "once":
            middleware.name_request = lambda *_, **__: None
            views.provider_key = lambda request: str(uuid.uuid4())

    def __call__(self, request):
        self.order = 0
        response = self.get_response(request)
        if self.order:
            die(self.order, "after the commit")
        return response
