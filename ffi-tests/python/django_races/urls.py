"""Serves each view with each login, at /LOGIN/VIEW."""

from django.apps import apps
from django.conf import settings
from django.contrib.auth.decorators import login_required
from django.db import connection
from django.http import HttpResponse
from django.urls import path
from rest_framework.decorators import api_view

from .views import VIEWS

LOGINS = ("lazy", "required", "middleware", "token")
"""The user is first read by the view, by ``login_required``, by a middleware, or by REST framework."""
HAS_ONCEFLIGHT = apps.is_installed("onceflight.django")


def race_middleware(get_response):
    def middleware(request):
        request.race = race = request.META["race"]
        _, login, view_name = request.path.split("/")
        if login == "middleware":
            assert request.user.is_authenticated
        if view_name != "lock_option":
            return get_response(request)
        with connection.execute_wrapper(race.note_claim) if HAS_ONCEFLIGHT else race.mutex():
            return get_response(request)

    return middleware


def route(login, view_name):
    def view(request):
        return HttpResponse(status=201 if VIEWS[view_name](request) else 409)

    if login == "token":
        view = api_view(["POST"])(view)
    if HAS_ONCEFLIGHT:
        from onceflight.django import once

        lock = "{request.race.name}" if view_name == "lock_option" else None
        view = once(lock=lock, atomic=True if settings.ONCE_STYLE == "atomic" else None)(view)
    if login == "required":
        view = login_required(view)
    return path(f"{login}/{view_name}", view)


urlpatterns = [route(login, view_name) for login in LOGINS for view_name in VIEWS]
