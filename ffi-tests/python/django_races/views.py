"""The ways in which a site tries to sell only one ticket. Each function returns whether it has sold one.

A name lists what the view does, in order. ``count`` checks that no ticket exists, and ``coin`` checks the balance of
``request.user``. The second request can start at the steps "ready", "checked" and, after the mutex, "released".
"""

import uuid

from django.db import IntegrityError, connection
from django.db.models import F
from django.db.transaction import atomic

from .models import Customer, Note, Show, Ticket

VIEWS = {}


def view(function):
    VIEWS[function.__name__] = function
    return function


def postgres_view(function):
    return view(function) if connection.vendor == "postgresql" else function


@view
def locked_counter(request):
    request.race.step("ready")
    with atomic():
        return sell_if(request, lock_show().free_seats > 0, lambda: Show.objects.update(free_seats=0))


@view
def conditional_update(request):
    request.race.step("ready")
    return sell_if(request, Show.objects.filter(free_seats=1).update(free_seats=0) > 0)


@view
def unique_seat(request):
    request.race.step("ready")
    try:
        Ticket.objects.create(seat=1)
    except IntegrityError:
        str(request.user)  # The error page names its user.
        return False
    request.race.step("checked")
    return True


@view
def lock_count(request):
    return sell_seat_in_block(request, lock_show)


@view
def user_lock_count(request):
    assert request.user.is_authenticated
    return lock_count(request)


@view
def query_lock_count(request):
    Show.objects.get(pk=1)
    return lock_count(request)


@view
def write_user_lock_count(request):
    Note.objects.create(text=uuid.uuid4().hex)
    return user_lock_count(request)


@view
def update_count(request):
    return sell_seat_in_block(request, lambda: Show.objects.update(free_seats=F("free_seats") - 1))


@view
def atomic_count(request):
    request.race.step("ready")
    with atomic():
        return sell_seat(request)


@view
def atomic_coin(request):
    request.race.step("ready")
    with atomic():
        return sell_for_coin(request)


@view
def lock_coin(request):
    request.race.step("ready")
    with atomic():
        lock_show()
        return sell_for_coin(request)


@view
def lock_option(request):
    """This view has ``lock=``. Without onceflight, a middleware holds the mutex instead."""
    request.race.step("ready")
    return sell_for_coin(request)


@view
def mutex_count(request):
    request.race.step("ready")
    with request.race.mutex(), atomic():
        return sell_seat(request)


@view
def mutex_coin(request):
    request.race.step("ready")
    with request.race.mutex():
        return sell_for_coin(request)


# The plain views rely on the transaction of `atomic=True` or ATOMIC_REQUESTS.


@view
def plain_coin(request):
    request.race.step("ready")
    # Django opens an `atomic` block for this write, which must not end the protection of the user's row.
    return sell_for_coin(request, lambda: Note.objects.get_or_create(text=uuid.uuid4().hex))


@view
def plain_lock_count(request):
    request.race.step("ready")
    lock_show()
    return sell_seat(request)


@view
def plain_lock_coin(request):
    request.race.step("ready")
    lock_show()
    return sell_for_coin(request)


@postgres_view
def lock_table(request):
    return sell_seat_in_block(request, lambda: execute(f"LOCK TABLE {Ticket._meta.db_table} IN EXCLUSIVE MODE"))


@postgres_view
def advisory_lock(request):
    return sell_seat_in_block(request, lambda: execute("SELECT pg_advisory_xact_lock(1)"))


@postgres_view
def set_level(request):
    return sell_seat_in_block(request, lambda: execute("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE"))


def sell_seat_in_block(request, protect):
    request.race.step("ready")
    with atomic():
        protect()
        return sell_seat(request)


def sell_seat(request):
    return sell_if(request, not Ticket.objects.exists())


def sell_for_coin(request, *writes):
    customer = Customer.objects.filter(pk=request.user.pk)
    return sell_if(request, request.user.coins > 0, *writes, lambda: customer.update(coins=0))


def sell_if(request, is_available, *writes):
    request.race.step("checked")
    if is_available:
        for write in writes:
            write()
        Ticket.objects.create()
    return is_available


def lock_show():
    return Show.objects.select_for_update().get(pk=1)


def execute(sql):
    with connection.cursor() as cursor:
        cursor.execute(sql)
