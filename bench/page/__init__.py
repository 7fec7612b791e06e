"""Generates the tables and plots of docs/benchmarks.md, and the README's headline figures, from the raw data."""
