"""Builds the benchmarks and measures the figures of docs/benchmarks.md. Start at parts.py."""
