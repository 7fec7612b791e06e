"""Tests Flask's error for a decorator that hides `@once`, because it lacks `functools.wraps`."""

import functools

import pytest
from flask import Flask
from flask.views import MethodView

from onceflight.flask import Idempotency, once


def copies_nothing(view):
    def wrapper(*arguments, **names):
        return view(*arguments, **names)

    return wrapper


def copies_the_name(view):
    wrapper = copies_nothing(view)
    wrapper.__name__ = view.__name__
    return wrapper


def takes_only_keywords(view):
    def wrapper(**names):
        return view(**names)

    wrapper.__name__ = view.__name__
    return wrapper


class CallableObject:
    def __init__(self, view):
        self.view = view
        self.__name__ = view.__name__

    def __call__(self, **names):
        return self.view(**names)


def uses_wraps(view):
    return functools.wraps(view)(copies_nothing(view))


def hides_below_wraps(view):
    return uses_wraps(copies_the_name(view))


class Shop:
    def __init__(self, folder, caplog):
        self.app = Flask(__name__)
        Idempotency(self.app, f"sqlite:///{folder}/once.db", user=lambda: "ada")
        self.caplog = caplog
        self.payments = []

    def pay(self, order):
        self.payments.append(order)
        return "paid"

    def new_view(self, **options):
        @once(**options)
        def pay(order):
            return self.pay(order)

        return pay

    def errors_of(self, view):
        """Pays two orders and retries both. Returns the error that prevents that, or what was logged."""
        self.app.post("/<order>")(view)
        self.app.testing = True
        try:
            for order in "7878":
                assert self.app.test_client().post(f"/{order}", headers={"Idempotency-Key": order}).text == "paid"
        except RuntimeError as error:
            assert self.payments == []
            return [str(error)]
        assert self.payments == ["7", "8"]
        return self.caplog.messages


@pytest.fixture
def shop(tmp_path, caplog):
    return Shop(tmp_path, caplog)


@pytest.mark.parametrize("options", [{}, {"lock": "order {order}"}])
@pytest.mark.parametrize(
    "decorator", [copies_nothing, copies_the_name, takes_only_keywords, CallableObject, hides_below_wraps]
)
def test_a_hidden_once_is_an_error(shop, decorator, options):
    (error,) = shop.errors_of(decorator(shop.new_view(**options)))
    assert ".pay, so a replay would skip" in error
    assert "functools.wraps" in error


@pytest.mark.parametrize(("decorator", "count"), [(copies_nothing, 1), (copies_the_name, 1), (uses_wraps, 0)])
class TestClassBasedViews:
    def test_a_decorated_method(self, shop, decorator, count):
        class Payment(MethodView):
            @decorator
            @once
            def post(self, order):
                return shop.pay(order)

        assert len(shop.errors_of(Payment.as_view("pay"))) == count

    def test_a_list_of_decorators(self, shop, decorator, count):
        class Payment(MethodView):
            decorators = (once, decorator)

            def post(self, order):
                return shop.pay(order)

        assert len(shop.errors_of(Payment.as_view("pay"))) == count


def test_a_decorator_with_wraps_is_accepted(shop):
    assert shop.errors_of(uses_wraps(shop.new_view())) == []


@pytest.mark.parametrize("decorator", [lambda view: view, uses_wraps, copies_the_name])
def test_a_view_that_calls_another_runs_once_and_is_accepted(shop, decorator):
    pay = shop.new_view()
    coupons = []

    def pay_with_coupon(order):
        coupons.append(order)
        return pay(order)

    assert shop.errors_of(decorator(pay_with_coupon)) == []
    assert coupons == ["7", "8"]


def test_a_class_that_calls_a_view_of_the_same_name_is_accepted(shop):
    pay = shop.new_view()

    class Payment(MethodView):
        def post(self, *arguments, **names):
            return pay(*arguments, **names)

    assert shop.errors_of(Payment.as_view("pay")) == []
