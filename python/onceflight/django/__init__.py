"""Orders, payments and bookings in Django that happen once, however often the customer clicks.

# settings.py
INSTALLED_APPS = [..., "onceflight.django"]
MIDDLEWARE = [..., "onceflight.django.IdempotencyMiddleware"]    # the last one

# a template                                    # views.py
<form method="post">                            from onceflight.django import once
  {% csrf_token %}{% idempotency_key %}         @once
  ...                                           def pay(request, order): ...

docs/django.md has the rest.
"""

from ..errors import NothingHappened
from .decorators import once
from .middleware import IdempotencyMiddleware
from .staff import decide, drop_answers, unknown_outcomes

__all__ = ["IdempotencyMiddleware", "NothingHappened", "decide", "drop_answers", "once", "unknown_outcomes"]
