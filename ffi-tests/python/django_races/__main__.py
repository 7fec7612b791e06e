"""Sets up the site on one database, and prints the outcomes of its cells as JSON."""

import argparse
import json
import logging

import django
from django.conf import settings
from django.core.management import call_command

from .databases import DATABASES
from capi import PATIENCE


def configure(engine, database_settings, once_style):
    apps = ["django.contrib.auth", "django.contrib.contenttypes", "django.contrib.sessions", "rest_framework.authtoken"]
    middleware = [
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
        "django_races.urls.race_middleware",
    ]
    if once_style is not None:
        apps.append("onceflight.django")
        middleware.append("onceflight.django.IdempotencyMiddleware")
    settings.configure(
        ALLOWED_HOSTS=["*"],
        AUTH_USER_MODEL="django_races.Customer",
        DATABASES={"default": {"ENGINE": engine, "CONN_MAX_AGE": None, **database_settings}},
        INSTALLED_APPS=["django_races", *apps],
        LOGGING_CONFIG=None,
        MIDDLEWARE=middleware,
        # Creating the tables directly is faster than running their migrations.
        MIGRATION_MODULES=dict.fromkeys(["auth", "contenttypes", "sessions", "authtoken"]),
        ONCEFLIGHT={"WAIT": PATIENCE},
        ONCE_STYLE=once_style,
        REST_FRAMEWORK={"DEFAULT_AUTHENTICATION_CLASSES": ["rest_framework.authentication.TokenAuthentication"]},
        ROOT_URLCONF="django_races.urls",
        SECRET_KEY="of a test",
    )
    django.setup()


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--onceflight", choices=["plain", "atomic"], help="add the middleware and this @once")
    parser.add_argument("vendor", choices=DATABASES)
    parser.add_argument("patterns", nargs="+")
    options = parser.parse_args()
    logging.disable()  # Many requests are expected to fail.
    database = DATABASES[options.vendor]
    with database.created() as database_settings:
        configure(database.engine, database_settings, options.onceflight)
        call_command("migrate", run_syncdb=True, verbosity=0)
        from .cells import run_cells  # Models can be imported only after the setup.

        print(json.dumps(run_cells(database, options.patterns), indent=0))


if __name__ == "__main__":
    main()
