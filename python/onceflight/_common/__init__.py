"""Utilities for all other subpackages. Nothing here depends on a table or a request."""
