"""Measures a store as the cache of several workers: its local tier, cached failures, size limit and values."""
