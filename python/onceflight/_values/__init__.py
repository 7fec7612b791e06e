"""Handling of user values: keys, functions and results.

A key above 64 KiB is replaced by its first 100 bytes and its SHA-256. An explicit ``max_key_len`` remains a hard limit
instead, so that existing records keep their keys.
"""
