"""The implementation of ``@dedupe`` on top of the table."""
