"""The per-view settings that ``@once`` declares, in any framework."""

from __future__ import annotations

from dataclasses import dataclass
from string import Formatter
from typing import Any, Callable, Iterable, Mapping, NamedTuple, Optional, Union

from .._http.rules import OFF, OPTIONAL, REQUIRED, requirement_of

Key = Union[str, Callable[..., Any], None]

DECLARED = "_onceflight_is_declared"
"""The attribute that ``@once`` sets on the original view. Its wrapper has both this attribute and ``POLICY``."""
POLICY = "_onceflight_policy"
"""The attribute in which the wrapper of ``@once`` stores its `Policy`."""
READS = ("GET", "HEAD")
"""The methods that may take a lock, but never have a key. The frameworks call the view of a GET for a HEAD, too."""


class Route(NamedTuple):
    """A route key, which is the value of a ``key=`` together with its view. Two views share a route key only if they
    have the same name.
    """

    view: str
    key: str
    module: str = ""

    @property
    def text(self) -> str:
        return f"{self.module}.{self.view}: {self.key}" if self.module else f"{self.view}: {self.key}"


@dataclass(frozen=True)
class Policy:
    key: Key = None
    atomic: Optional[bool] = None
    only_database: bool = False
    requires_key: bool = True
    name: Optional[str] = None
    lock: Key = None
    repeatable: bool = False

    def __post_init__(self) -> None:
        if self.key is not None and self.lock is not None:
            raise TypeError("@once takes either key= or lock=. Use lock=, and let the view check whether it is done")

    @property
    def is_repeatable(self) -> bool:
        """Whether a failed view is rolled back and may run again."""
        return bool(self.repeatable or self.only_database)

    @property
    def defers_commits(self) -> bool:
        """Whether the view's rows commit together with its response."""
        return bool(self.atomic or self.is_repeatable)

    @property
    def requirement(self) -> int:
        return REQUIRED if self.requires_key and self.lock is None else OPTIONAL

    def protects(self, method: str, covered_methods: Callable[[], Iterable[str]]) -> bool:
        """Returns whether a request claims anything. ``covered_methods`` returns its view's methods with ``@once``.

        A GET has no key, but takes the lock if ``@once`` covers nothing else, as in a provider's return URL. If
        ``@once`` also covers POST, the GET only shows a form, which must not wait for a running payment.
        """
        if requirement_of(method) != OFF:
            return True
        if self.lock is None or method not in READS:
            return False
        return set(covered_methods()) - {"HEAD", "OPTIONS"} == {"GET"}

    def route(self, view: str, names: Mapping[str, Any], module: str = "") -> Optional[Route]:
        """Returns the route key, or None if the client has to supply a key."""
        if self.key is None:
            return None
        view, module = (self.name, "") if self.name else (view, module)
        return Route(view, _expand("key", self.key, names), module)

    def lock_name(self, names: Mapping[str, Any]) -> Optional[str]:
        """Returns the lock's name. It doesn't include the view's name, so that several views can share a lock."""
        return None if self.lock is None else _expand("lock", self.lock, names)

    @property
    def unknown_route(self) -> Optional[Route]:
        """The result of ``route`` for a poll on which ``key=`` or ``lock=`` has failed. It names no record."""
        return None if self.key is None else Route(view="", key="")


class EmptyKey(ValueError):
    """All values in a key or lock are None, so unrelated requests, such as all anonymous ones, would share it."""


def _expand(option: str, template: Union[str, Callable[..., Any]], names: Mapping[str, Any]) -> str:
    if callable(template):
        values = [template(**names)]
        text = f"{values[0]}"
    else:
        formatter = Formatter()
        fields = [field for _, field, _, _ in formatter.parse(template) if field is not None]
        try:
            values = [formatter.get_field(field, (), names)[0] for field in fields]
            text = template.format(**names)
        except (KeyError, IndexError) as error:
            available = ", ".join(names) or "none"
            raise TypeError(
                f"@once({option}={template!r}) refers to {error}, but the view's arguments are: {available}"
            ) from error
    if values and all(value is None for value in values):
        raise EmptyKey(
            f"@once({option}={template!r}) gave {text!r}, which unrelated requests would share. Use a value that is"
            " always set, such as an order number, or require a login in a decorator above @once"
        )
    return text


DEFAULT_POLICY = Policy(requires_key=False)
"""The policy of a view without ``@once``, which honours a key but doesn't require one."""


def check_order(view: Any) -> None:
    """Raises if the route refers to the undecorated view, because ``@once`` would then have no effect."""
    if getattr(view, DECLARED, False) and not hasattr(view, POLICY):
        raise RuntimeError(f"@once has no effect on {view.__qualname__}: write it below the decorator with the route")
