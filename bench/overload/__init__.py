"""Measures the successful calls when new keys arrive faster than a distant store can take them."""
