"""The views of the Django test site. Many of them fail on request."""

import threading

from asgiref.sync import sync_to_async
from django.contrib import messages
from django.contrib.auth import login
from django.contrib.auth.decorators import login_required
from django.contrib.auth.models import User
from django.db import connection, transaction
from django.http import HttpResponse, JsonResponse, StreamingHttpResponse
from django.shortcuts import redirect, render
from django.template import Context, Template
from django.urls import path
from django.utils.decorators import method_decorator
from django.views import View
from django.views.decorators.cache import cache_control, cache_page
from django.views.decorators.csrf import csrf_exempt
from django.views.generic import FormView
from shop import urls
from shop.forms import OrderForm
from shop.models import Order

from onceflight.django import once

charges = []
"""The charges that the bank has received."""


def create(request):
    return Order.objects.create(books=int(request.POST.get("books", 1)), email="a@example.com")


def plain(request):
    return redirect("order", create(request).pk)


@once(atomic=True)
def fails(request, how):
    """Charges, writes an order, and then fails in the way that ``how`` names."""
    charges.append(how)
    create(request)
    if how == "broken":
        raise ValueError
    if how == "rolled back":
        transaction.set_rollback(True)
        return redirect("/")
    return HttpResponse(how, status=int(how))


@once(only_database=True)
def database(request):
    create(request)
    return HttpResponse("ordered")


@transaction.non_atomic_requests
def without_transaction(request):
    create(request)
    if "fail" in request.POST:
        raise ValueError
    return HttpResponse("ordered")


@once
async def asynchronous(request):
    order = await sync_to_async(create)(request)
    if "fail" in request.POST:
        raise ValueError
    return HttpResponse(f"order {order.pk}")


class DecoratedMethod(View):
    @method_decorator(once)
    def post(self, request):
        return plain(request)


def operation(text, **named):
    """Returns a class-based view that pays or refunds an order."""

    @method_decorator(once(key="order {order}", **named), name="dispatch")
    class Operation(View):
        def post(self, request, order):
            return HttpResponse(text)

    Operation.__qualname__ = text.title()
    return Operation.as_view()


@method_decorator(once(key="place {place}"), name="dispatch")
class Book(FormView):
    template_name, form_class, success_url = "choose.html", OrderForm, "/done/"

    def form_valid(self, form):
        form.save()
        return super().form_valid(form)


begun, release = threading.Event(), threading.Event()


def long(request):
    order = create(request)
    begun.set()
    release.wait(30)
    return HttpResponse(f"order {order.pk}")


@once(atomic=True)
def late(request):
    """Reports after each step whether a transaction has begun, which would lock a SQLite file."""
    states = []

    def note():
        if connection.vendor == "sqlite":
            states.append(connection.connection.in_transaction)

    Order.objects.count()
    with transaction.atomic():
        Order.objects.count()
    note()
    try:
        with transaction.atomic():
            with transaction.atomic():
                note()
            create(request)
            note()
            raise KeyError
    except KeyError:
        note()
    create(request)
    return JsonResponse(states, safe=False)


@once(key="order {order}")
def message(request, order):
    """Reports a declined card through a message on the next page."""
    if request.POST["card"].startswith("0"):
        messages.error(request, "declined")
    else:
        charges.append(request.POST["card"])
        messages.success(request, "paid")
    return redirect("/done/")


@once(key="order {order}")
def unmailed(request, order):
    """Rolls back its writes if the card is declined. After a charge, sending the email fails."""
    try:
        with transaction.atomic():
            create(request)
            if request.POST["card"].startswith("0"):
                raise ValueError
    except ValueError:
        messages.error(request, "declined")
    else:
        charges.append(request.POST["card"])
        messages.error(request, "the mail couldn't be sent")
    return render(request, "choose.html") if "page" in request.POST else redirect("/done/")


@login_required
@once
def member(request):
    if request.method == "POST":
        return HttpResponse(f"{request.user} has order {create(request).pk}")
    return render(request, "choose.html", {"form": OrderForm(), "user": request.user})


def expire(request):
    """Simulates the expiry of a session."""
    request.session.flush()
    return HttpResponse("expired")


@once
def checkout(request):
    """Creates an account for a guest and logs it in."""
    create(request)
    login(request, User.objects.create(username=f"user {User.objects.count()}"))
    return HttpResponse("welcome")


def upload(request):
    create(request)
    return HttpResponse(request.FILES["file"].read())


@csrf_exempt
def stream(request):
    """Reads the upload stream directly."""
    request.upload_handlers = request.upload_handlers[:1]
    return HttpResponse(request.FILES["file"].read())


def durable(request):
    with transaction.atomic(durable=True):
        return plain(request)


async def async_pages(request):
    async def chunks():
        yield b"one"
        yield b"two"

    return StreamingHttpResponse(chunks())


def pages(request):
    create(request)
    return StreamingHttpResponse(iter([b"one", b"two"]))


@login_required
@once(key="account {request.user.pk}")
def account(request):
    create(request)
    return HttpResponse(request.user.username)


def misplaced(view):
    """A decorator that hides the policy of ``once``."""
    return lambda *arguments: view(*arguments)


def key(request):
    page = Template("{% load onceflight %}{% idempotency_key %}").render(Context({"request": request}))
    return HttpResponse(page, headers={"Surrogate-Control": "max-age=600"})


urlpatterns = [
    *urls.urlpatterns,
    path("plain/", plain),
    path("fails/<how>/", fails),
    path("database/", database),
    path("without/", without_transaction),
    path("async/", asynchronous),
    path("twice/", DecoratedMethod.as_view()),
    path("pay/<int:order>/", operation("pay")),
    path("refund/<int:order>/", operation("refund")),
    path("card/<int:order>/", operation("card", name="pay")),
    path("transfer/<int:order>/", operation("transfer", name="pay")),
    path("book/<place>/", Book.as_view()),
    path("message/<int:order>/", message),
    path("unmailed/<int:order>/", unmailed),
    path("long/", once(atomic=True)(long)),
    path("long/database/", once(only_database=True)(long)),
    path("late/", late),
    path("member/", member),
    path("expire/", expire),
    path("checkout/", checkout),
    path("upload/", upload),
    path("stream/", stream),
    path("stream/once/", once(stream)),
    path("durable/", durable),
    path("pages/", pages),
    path("account/", account),
    path("account/open/", once(key="account {request.user.pk}")(plain)),
    path("misplaced/", misplaced(once(plain))),
    path("undoable/", once(only_database=True)(transaction.non_atomic_requests(plain))),
    path("form/cached/", cache_page(60)(key)),
    path("form/public/", cache_control(public=True, max_age=60)(key)),
    path("pages/async/", async_pages),
    path("form/", lambda request: render(request, "choose.html", {"form": OrderForm()})),
]
try:
    from rest_framework.authentication import TokenAuthentication
    from rest_framework.decorators import api_view, parser_classes, permission_classes, throttle_classes
    from rest_framework.parsers import MultiPartParser
    from rest_framework.response import Response
    from rest_framework.serializers import ModelSerializer
    from rest_framework.viewsets import ModelViewSet, ViewSet
except ImportError:
    pass
else:

    class ByName(TokenAuthentication):
        def authenticate_credentials(self, key):
            from django.contrib.auth.models import User

            return User.objects.get(username=key), key

    class OrderSerializer(ModelSerializer):
        class Meta:
            model = Order
            fields = ["id", "books", "email"]

    class Orders(ModelViewSet):
        queryset, serializer_class = Order.objects.all(), OrderSerializer
        authentication_classes = [ByName]

        @once
        def create(self, request):
            return super().create(request)

    @once
    @api_view(["POST"])
    def api(request):
        return Response({"order": Order.objects.create(books=request.data["books"], email="b@example.com").pk})

    @once(key="order {order}")
    @api_view(["POST"])
    def pay(request, order):
        return Response("paid")

    @once(key="order {order}")
    @api_view(["POST"])
    def refund(request, order):
        return Response("refunded")

    class UppercaseParser(MultiPartParser):
        def parse(self, *arguments, **names):
            return {name.upper(): text for name, text in super().parse(*arguments, **names).data.items()}

    @api_view(["POST"])
    @parser_classes([UppercaseParser])
    def photos(request):
        return Response(request.data["BOOKS"])

    class Guard:
        """A permission and a throttle, which the tests replace."""

        def has_permission(self, request, view):
            return True

        def allow_request(self, request, view):
            return True

        def wait(self):
            return 1

    @api_view(["POST"])
    @permission_classes([Guard])
    @throttle_classes([Guard])
    def guarded(request):
        return Response(create(request).pk)

    class Guarded(ViewSet):
        permission_classes = throttle_classes = [Guard]

        def create(self, request):
            return Response(create(request).pk)

    GUARDED = {
        "plain": guarded,
        "function": once(guarded),
        **{
            style: method_decorator(once, name=name)(type("Guarded", (Guarded,), {})).as_view({"post": "create"})
            for style, name in {"dispatch": "dispatch", "method": "create"}.items()
        },
    }

    urlpatterns += [
        *(path(f"api/guarded/{style}/", view) for style, view in GUARDED.items()),
        path("api/photos/", photos),
        path("api/", api),
        path("api/orders/", Orders.as_view({"post": "create"})),
        path("api/pay/<int:order>/", pay),
        path("api/refund/<int:order>/", refund),
    ]
