"""Runs two shops under django-tenants. In each, user 1 pays order 7 and retries. Prints what they receive as JSON.

The arguments are the URL of an empty database, a folder for the shops' app, and the lists that have onceflight.
"""

import importlib
import json
import pathlib
import sys
from urllib.parse import urlsplit

import django
from django.conf import settings

import support  # noqa: F401 # This puts the package on the path.

MODELS = """
from django_tenants.models import DomainMixin, TenantMixin

class Shop(TenantMixin):
    pass

class Domain(DomainMixin):
    pass
"""
CUSTOMERS = {"tea": "ada", "coffee": "bob"}

urlpatterns = []


def configure(url, folder, lists):
    (folder / "shops").mkdir()
    (folder / "shops/models.py").write_text(MODELS)
    sys.path.insert(0, str(folder))
    apps = {
        "SHARED_APPS": ["django_tenants", "shops", "django.contrib.contenttypes"],
        "TENANT_APPS": ["django.contrib.auth", "django.contrib.sessions"],
    }
    installed = [*apps["SHARED_APPS"], *apps["TENANT_APPS"], "onceflight.django"]
    for name in lists:
        apps[name].append("onceflight.django")
    database = {"NAME": url.path[1:], "USER": url.username, "PASSWORD": url.password, "HOST": url.hostname}
    settings.configure(
        **apps,
        SECRET_KEY="of a test",
        ROOT_URLCONF=__name__,
        ALLOWED_HOSTS=["*"],
        DATABASES={"default": {"ENGINE": "django_tenants.postgresql_backend", "PORT": url.port, **database}},
        DATABASE_ROUTERS=["django_tenants.routers.TenantSyncRouter"],
        INSTALLED_APPS=installed,
        TENANT_MODEL="shops.Shop",
        TENANT_DOMAIN_MODEL="shops.Domain",
        MIDDLEWARE=[
            "django_tenants.middleware.main.TenantMainMiddleware",
            "django.contrib.sessions.middleware.SessionMiddleware",
            "django.contrib.auth.middleware.AuthenticationMiddleware",
            "onceflight.django.IdempotencyMiddleware",
        ],
    )
    django.setup()


def open_shops():
    """Returns a logged-in browser for each shop."""
    from django.contrib.auth.models import User
    from django.core.management import call_command
    from django.test import Client
    from django_tenants.utils import tenant_context
    from shops.models import Domain, Shop

    call_command("makemigrations", "shops", verbosity=0)
    importlib.invalidate_caches()
    call_command("migrate_schemas", shared=True, verbosity=0)
    browsers = []
    for name, customer in CUSTOMERS.items():
        shop = Shop(schema_name=name)
        shop.save(verbosity=0)
        Domain.objects.create(domain=f"{name}.example", tenant=shop)
        browser = Client(HTTP_HOST=f"{name}.example")
        with tenant_context(shop):
            browser.force_login(User.objects.create_user(customer))
        browsers.append(browser)
    return browsers


def pay(browser, url):
    from django.core.exceptions import ImproperlyConfigured

    try:
        response = browser.post(url, HTTP_IDEMPOTENCY_KEY="order-7")
    except ImproperlyConfigured as error:
        return "rejected" if "UNIQUE_ACROSS_TENANTS" in str(error) else str(error)
    if "Onceflight-Problem" in response:
        return response["Onceflight-Problem"]
    return response.content.decode() + " again" * ("Idempotent-Replayed" in response)


def main():
    configure(urlsplit(sys.argv[1]), pathlib.Path(sys.argv[2]), sys.argv[3:])

    from django.http import HttpResponse
    from django.test import override_settings
    from django.urls import path

    from onceflight.django import once

    policies = {
        "client key": {},
        "key": {"key": "order {order}"},
        "lock": {"lock": "order {order}"},
        "function": {"key": lambda request, order: order},
        "tenant in key": {"key": "tenant {request.tenant.pk} order {order}"},
        "tenant in lock": {"lock": "tenant {request.tenant.pk} order {order}"},
    }
    for name, policy in policies.items():
        view = once(name=name, **policy)(lambda request, order: HttpResponse(str(request.user)))
        urlpatterns.append(path(f"{name}/<int:order>", view))
    browsers = open_shops() * 2
    results = {name: [pay(browser, f"/{name}/7") for browser in browsers] for name in policies}
    with override_settings(ONCEFLIGHT={"UNIQUE_ACROSS_TENANTS": True}):
        results["declared unique"] = [pay(browser, "/key/8") for browser in browsers]
    with override_settings(ONCEFLIGHT={"ALIASES": ["*"]}):
        results["one service"] = [pay(browser, "/client key/8") for browser in browsers]
    print(json.dumps(results))


if __name__ == "__main__":
    main()
