"""The static types of decorated functions. Only type checkers import this module.

mypy cannot infer the variance of a protocol whose methods are overloaded on ``self``, hence the ``ignore[misc]``.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Coroutine, Iterable
from typing import Any, Callable, Protocol, TypeVar, overload

from typing_extensions import ParamSpec, Self

P = ParamSpec("P")
Q = ParamSpec("Q")
B = ParamSpec("B")
R = TypeVar("R")
R_co = TypeVar("R_co", covariant=True)
S = TypeVar("S")
S_contra = TypeVar("S_contra", contravariant=True)


class Untyped:
    """Only ``Any`` is assignable to this class. Its overloads come first, because pyright would otherwise treat a
    result of type ``Any`` as a coroutine.
    """


class Controls(Protocol[P, R_co]):  # type: ignore[misc]
    """The attributes of a decorated function. Python does not bind them to an instance, so on a method they take the
    instance as an explicit argument.
    """

    __name__: str
    __qualname__: str

    @property
    def __wrapped__(self) -> Callable[P, R_co]: ...

    def cache_clear(self) -> None: ...

    @overload
    def forget(self: Controls[Q, Untyped], /, *args: Q.args, **kwargs: Q.kwargs) -> Any: ...
    @overload
    def forget(  # type: ignore[overload-overlap]
        self: Controls[Q, Coroutine[Any, Any, Any] | AsyncIterator[Any]], /, *args: Q.args, **kwargs: Q.kwargs
    ) -> Coroutine[Any, Any, None]: ...
    @overload
    def forget(self, /, *args: P.args, **kwargs: P.kwargs) -> None: ...

    @overload
    def forget_many(self: Controls[Q, Untyped], calls: Iterable[tuple[Any, ...]], /) -> Any: ...
    @overload
    def forget_many(  # type: ignore[overload-overlap]
        self: Controls[Q, Coroutine[Any, Any, Any] | AsyncIterator[Any]], calls: Iterable[tuple[Any, ...]], /
    ) -> Coroutine[Any, Any, None]: ...
    @overload
    def forget_many(self, calls: Iterable[tuple[Any, ...]], /) -> None: ...

    @overload
    def renew(self: Controls[Q, Untyped], /, *args: Q.args, **kwargs: Q.kwargs) -> Any: ...
    @overload
    def renew(
        self: Controls[Q, AsyncIterator[Any]], /, *args: Q.args, **kwargs: Q.kwargs
    ) -> Coroutine[Any, Any, R_co]: ...
    @overload
    def renew(self, /, *args: P.args, **kwargs: P.kwargs) -> R_co: ...


class BoundMethod(Controls[P, R_co], Protocol[P, B, R_co]):  # type: ignore[misc]
    """A decorated method that is bound to an instance or a class. ``B`` is ``P`` without its first parameter."""

    def __call__(self, /, *args: B.args, **kwargs: B.kwargs) -> R_co: ...


class Unbound(Protocol[S_contra, B, R_co]):
    """A function whose first parameter has the type ``S_contra``. mypy does not infer that type from
    ``Function[Concatenate[S, B], R]``, and would therefore bind every function, even a static method.
    """

    def __call__(self, first: S_contra, /, *args: B.args, **kwargs: B.kwargs) -> R_co: ...


class Function(Controls[P, R_co], Protocol[P, R_co]):  # type: ignore[misc]
    """A decorated function. The overloads of ``__get__`` cover class methods, methods and static methods."""

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R_co: ...

    @overload
    def __get__(self: Unbound[S, B, R], instance: object, owner: S, /) -> BoundMethod[P, B, R]: ...
    @overload
    def __get__(self, instance: None, owner: type[Any], /) -> Self: ...
    @overload
    def __get__(self: Unbound[S, B, R], instance: S, owner: type[Any] | None = None, /) -> BoundMethod[P, B, R]: ...
    @overload
    def __get__(self, instance: object, owner: type[Any] | None = None, /) -> Self: ...


class Decorator(Protocol):
    def __call__(self, fn: Callable[P, R], /) -> Function[P, R]: ...
