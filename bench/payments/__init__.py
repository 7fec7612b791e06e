"""Measures the throughput of a shop with a distant database, with and without `@once`."""
