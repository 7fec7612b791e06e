"""Orders, payments and bookings in Django that happen once, however often the customer clicks.

# settings.py
INSTALLED_APPS = [..., "onceflight.django"]
MIDDLEWARE = [..., "onceflight.django.IdempotencyMiddleware"]    # the last one

# views.py
from onceflight.django import once, provider_key

@once(lock="order {order}", repeatable=True)
def pay(request, order):
    ...  # Unless the order is paid, call bank.charge(card, idempotency_key=provider_key(request)).

docs/django.md has the rest. This folder is Django's adapter of ``_once``, whose head explains the steps.

| file | |
|-|-|
| ``decorators``, ``middleware`` | what a view says of its key; runs it once |
| ``requests``, ``failures`` | what a request says; how a view says that nothing was ordered |
| ``work``, ``late_begin``, ``streams`` | a view's transaction; its start on SQLite; a streaming response |
| ``pages``, ``templates/``, ``templatetags/`` | replays and refusals; the key in a form |
| ``database`` | our own short transactions, on Django's connection |
| ``tables``, ``migrations/``, ``management/`` | makes the tables; ``flush`` empties them |
| ``staff``, ``models``, ``admin`` | lists and settles unknown outcomes |
| ``apps``, ``conf`` | what Django does when it starts; the setting ``ONCEFLIGHT`` |
"""

from ..errors import NothingHappened
from .decorators import once, provider_key
from .middleware import IdempotencyMiddleware
from .staff import decide, drop_answers, unknown_outcomes

__all__ = [
    "IdempotencyMiddleware",
    "NothingHappened",
    "decide",
    "drop_answers",
    "once",
    "provider_key",
    "unknown_outcomes",
]
