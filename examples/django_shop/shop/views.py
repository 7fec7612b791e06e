from django.http import HttpRequest, HttpResponse
from django.shortcuts import get_object_or_404, redirect, render

from onceflight.django import once, provider_key

from . import bank
from .forms import CardForm, OrderForm
from .models import Order


@once(repeatable=True)
def choose(request: HttpRequest) -> HttpResponse:
    form = OrderForm(request.POST or None)
    if form.is_valid():
        return redirect("order", form.save().pk)
    return render(request, "choose.html", {"form": form})


def show(request: HttpRequest, order: int) -> HttpResponse:
    return render(request, "order.html", {"order": get_object_or_404(Order, pk=order), "form": CardForm()})


def charge_once(request: HttpRequest, order: Order, card: str) -> bank.Charge:
    """Returns the order's charge. An earlier attempt whose response was lost may already have made it."""
    reference, key = f"order {order.pk}", provider_key(request)
    try:
        return bank.find(reference) or bank.charge(reference, order.amount, card, idempotency_key=key)
    except (bank.KeyReused, bank.Failed) as error:
        # The bank has finished with this key, possibly just after the first look-up.
        if charge := bank.find(reference):
            return charge
        raise bank.Declined("We could not confirm your payment. Please try again.") from error


@once(lock="order {order}", repeatable=True)
def pay(request: HttpRequest, order: int) -> HttpResponse:
    # `lock=` excludes only other views. The row lock also excludes a job that changes the order, except on SQLite.
    found = get_object_or_404(Order.objects.select_for_update(), pk=order)
    if found.payments.exists():
        return redirect("order", order)
    form = CardForm(request.POST)
    if form.is_valid():
        try:
            found.record(charge_once(request, found, form.cleaned_data["card"]))
            return redirect("order", order)
        except bank.Declined as error:
            form.add_error("card", str(error))
        except bank.KeyInUse:  # A form with an error would change the provider key.
            return HttpResponse("Your payment is still being processed. Please reload this page.", status=503)
    return render(request, "order.html", {"order": found, "form": form})
