"""Generates the tables and plots of the benchmark pages, and the README's headline figures, from the raw data."""
