"""Handling of user values: keys, functions and results.

A key above 64 KiB is replaced by its first 100 bytes and its SHA-256. If ``max_key_len`` is set explicitly, keys are
never shortened and longer keys are rejected, so that existing records keep their keys.
"""
