"""Django settings for the tests of onceflight.django. The site serves examples/django_shop and django_views.py."""

import gc
import os
import sys
from importlib.util import find_spec
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "examples" / "django_shop"))

from shop.settings import *  # noqa: E402

gc.set_threshold(100_000)  # Fewer collections speed up Django's imports.

ROOT_URLCONF = "django_views"
DEBUG = False
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
# Creating Django's own tables directly is faster than running their migrations.
MIGRATION_MODULES = dict.fromkeys(("admin", "auth", "contenttypes", "sessions")) if "pytest" in sys.modules else {}
if "pytest" in sys.modules and find_spec("oauth2_provider"):  # Only the nightly tests have this package.
    INSTALLED_APPS = [*INSTALLED_APPS, "oauth2_provider"]
    MIGRATION_MODULES["oauth2_provider"] = None
LOGIN_URL = "/admin/login/"
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {"none": {"class": "logging.NullHandler"}},
    "root": {"handlers": ["none"]},
}
if url := os.environ.get("DJANGO_SITE_POSTGRES") or os.environ.get("DJANGO_SITE_MYSQL"):
    from urllib.parse import unquote, urlsplit

    parts = urlsplit(url)
    DATABASES = {
        "default": {
            "ENGINE": f"django.db.backends.{'mysql' if parts.scheme == 'mysql' else 'postgresql'}",
            "NAME": parts.path[1:] or "postgres",
            "USER": unquote(parts.username or "postgres"),
            "PASSWORD": unquote(parts.password or ""),
            "HOST": parts.hostname or "",
            "PORT": parts.port or "",
        }
    }
