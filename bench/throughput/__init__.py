"""Measures the new keys a second of one process whose store is distant."""
