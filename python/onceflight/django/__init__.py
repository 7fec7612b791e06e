"""Protects orders, payments and bookings in Django against duplicate requests.

# settings.py
INSTALLED_APPS = [..., "onceflight.django"]
MIDDLEWARE = [..., "onceflight.django.IdempotencyMiddleware"]    # the last one

# views.py
from onceflight.django import once, provider_key

@once(lock="order {order}", repeatable=True)
def pay(request, order):
    ...  # Unless the order is paid, call bank.find(order) or bank.charge(..., idempotency_key=provider_key(request)).

See docs/payments/frameworks.md. This package is Django's adapter for ``_once``, whose docstring explains the steps.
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
