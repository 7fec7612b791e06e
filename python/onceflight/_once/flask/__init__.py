"""The Flask adapter of ``@once``, behind ``onceflight.flask``.

``requests`` reads a request before its view runs, and ``settling`` stores the response after Flask has returned it.
"""
