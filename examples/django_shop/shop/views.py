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


@once(lock="order {order}", repeatable=True)
def pay(request: HttpRequest, order: int) -> HttpResponse:
    found = get_object_or_404(Order, pk=order)
    if found.payments.exists():
        return redirect("order", order)
    form = CardForm(request.POST)
    if form.is_valid():
        try:
            receipt = bank.charge(form.cleaned_data["card"], f"order {order}", idempotency_key=provider_key(request))
        except bank.Declined as error:
            form.add_error("card", str(error))
        else:
            found.payments.create(receipt=receipt)
            return redirect("order", order)
    return render(request, "order.html", {"order": found, "form": form})
