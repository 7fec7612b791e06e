"""Tests of how REST framework authenticates a request that has a key. django_cases.py runs them."""

import uuid
from datetime import timedelta
from itertools import permutations, product

import django_views
import pytest
from django import urls
from django.contrib.auth.models import User
from django.test import Client
from django.utils import timezone
from django.utils.functional import SimpleLazyObject
from rest_framework.authentication import SessionAuthentication, TokenAuthentication
from rest_framework.exceptions import AuthenticationFailed
from rest_framework.permissions import BasePermission, IsAuthenticated
from rest_framework.response import Response
from rest_framework.views import APIView

from onceflight.django import once

STYLES = ("plain", "method", "function")
"""The places of ``@once``: nowhere, on the handler, and around the whole view."""


class ScopedToken(TokenAuthentication):
    """Authenticates Ada by a token that is the name of its scope."""

    def authenticate_credentials(self, key):
        if key not in ("read", "write"):
            raise AuthenticationFailed
        return User.objects.get(username="ada"), key


class SessionOrWriteScope(BasePermission):
    def has_permission(self, request, view):
        return isinstance(request.successful_authenticator, SessionAuthentication) or request.auth == "write"


class Authentication:
    def setUp(self):
        self.ada = User.objects.create(username="ada")
        self.callers = []

    def serve(self, style, authenticators, permission=IsAuthenticated, **attributes):
        """Returns the path of a new view, which appends its user and token to ``callers``."""

        def post(view, request, **names):
            self.callers.append((request.user, request.auth))
            return Response(len(self.callers), 201)

        attributes = {
            "authentication_classes": authenticators,
            "permission_classes": [permission],
            "post": once(post) if style == "method" else post,
            **attributes,
        }
        view = type("Orders", (APIView,), attributes).as_view()
        name = uuid.uuid4().hex
        django_views.urlpatterns.append(urls.path(f"{name}/<shop>", once(view) if style == "function" else view))
        return f"/{name}/books"

    def post(self, path, authorization, key="k1", enforce_csrf_checks=True):
        client = Client(enforce_csrf_checks=enforce_csrf_checks)
        headers = {"Authorization": authorization, "Idempotency-Key": key}
        return client.post(path, {}, "application/json", headers=headers)

    def test_a_token_needs_no_csrf_token(self):
        for style, authenticators in product(STYLES, permutations([SessionAuthentication, ScopedToken])):
            with self.subTest(style, first=authenticators[0].__name__):
                self.callers.clear()
                path = self.serve(style, authenticators)
                statuses = [self.post(path, "Token write").status_code for _ in range(2)]
                self.assertEqual((statuses, self.callers), ([201, 201], [(self.ada, "write")]))

    def test_a_session_still_needs_its_csrf_token(self):
        for style, authenticators in product(STYLES, permutations([SessionAuthentication, ScopedToken])):
            with self.subTest(style, first=authenticators[0].__name__):
                client = Client(enforce_csrf_checks=True)
                client.force_login(self.ada)
                response = client.post(self.serve(style, authenticators), headers={"Idempotency-Key": "k1"})
                self.assertContains(response, "CSRF Failed", status_code=403)

    def test_a_rejected_token_leaves_djangos_request_unchanged(self):
        seen = []

        def dispatch(view, request, **names):
            seen.append((type(request.user), hasattr(request, "auth")))
            return APIView.dispatch(view, request, **names)

        path = self.serve("plain", [ScopedToken], dispatch=dispatch)
        self.assertEqual(self.post(path, "Token wrong").status_code, 401)
        self.assertEqual(seen, [(SimpleLazyObject, False)])

    def check_scopes(self, scheme, authenticator, permission, **attributes):
        # A client chooses its own CSRF cookie and header, so the check of that token protects no scope.
        for style, authenticators in product(STYLES, permutations([SessionAuthentication, authenticator])):
            with self.subTest(style, first=authenticators[0].__name__):
                self.callers.clear()
                path = self.serve(style, authenticators, permission, **attributes)
                responses = [
                    self.post(path, f"{scheme} {scope}", enforce_csrf_checks=False)
                    for scope in ("read", "write", "read", "write")
                ]
                self.assertEqual([response.status_code for response in responses], [403, 201, 403, 201])
                self.assertEqual(len(self.callers), 1)

    def test_a_read_only_token_neither_writes_nor_gets_a_replay(self):
        self.check_scopes("Token", ScopedToken, SessionOrWriteScope)

    @pytest.mark.nightly
    def test_the_scopes_of_django_oauth_toolkit_apply(self):
        from oauth2_provider.contrib.rest_framework import IsAuthenticatedOrTokenHasScope, OAuth2Authentication
        from oauth2_provider.models import AccessToken

        for scope in "read", "write":
            AccessToken.objects.create(user=self.ada, token=scope, scope=scope, expires=timezone.now() + timedelta(1))
        self.check_scopes("Bearer", OAuth2Authentication, IsAuthenticatedOrTokenHasScope, required_scopes=["write"])
