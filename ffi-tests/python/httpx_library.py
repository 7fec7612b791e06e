"""The library that the client tests run on, and onceflight's module for it. pytest's option `--httpx` selects it."""

import os
from importlib import import_module

NAME = os.environ.get("ONCEFLIGHT_TEST_HTTPX", "httpx")

httpx = import_module(NAME)
once_httpx = import_module(f"onceflight.{NAME}")
