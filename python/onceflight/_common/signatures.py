"""Reads the signature of a user's function on every version of Python."""

from __future__ import annotations

import inspect
import sys
from typing import Any, Callable, ForwardRef


def signature_of(fn: Callable[..., Any], *, follow_wrapped: bool = True) -> inspect.Signature:
    """Like ``inspect.signature``, but accepts annotations with names that are defined later or only for type checkers.

    From Python 3.14, reading a signature evaluates its annotations. An undefined one is returned as a string, which
    FastAPI evaluates when it needs it. An undefined name within an annotation becomes a ``ForwardRef``.
    """
    try:
        return inspect.signature(fn, follow_wrapped=follow_wrapped)
    except (NameError, AttributeError):
        if sys.version_info < (3, 14):
            raise
        else:
            from annotationlib import Format

            signature = inspect.signature(fn, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF)
            parameters = [each.replace(annotation=_deferred(each.annotation)) for each in signature.parameters.values()]
            return signature.replace(parameters=parameters, return_annotation=_deferred(signature.return_annotation))


def _deferred(annotation: Any) -> Any:
    return annotation.__forward_arg__ if isinstance(annotation, ForwardRef) else annotation
