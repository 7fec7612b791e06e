"""Generates the tables of the benchmark page, and the README's headline figures, from the raw data."""
