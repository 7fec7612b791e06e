"""Application-wide options. The adapters' docstrings describe each option."""

from __future__ import annotations

from typing import Dict, Iterable, Optional

from .._common import checks
from .._common.checks import Duration
from .._http.pages import Document, Page
from .._http.rules import VIEW, Rules, checked_fields
from .bodies import MAX_PAYLOAD_LEN


class Options:
    has_warned_no_user = False

    def __init__(
        self,
        wait: Duration = VIEW.wait,
        keep_for: Duration = VIEW.keep,
        page: Optional[Page] = None,
        document: Optional[Document] = None,
        secret: Optional[bytes] = None,
        aliases: Iterable[str] = (),
        login_pages: Optional[Iterable[str]] = None,
        ignore_fields: Iterable[str] = (),
        unique_keys: bool = False,
    ) -> None:
        self.wait = checks.seconds("wait", wait, 1)
        self.keep_for = checks.seconds("keep_for", keep_for, 86400)
        self.modules: Dict[str, Optional[str]] = {}
        """The module in which each view name was seen. It becomes None after a warning about a duplicate name.
        """
        if secret is not None:
            checks.secret("secret", secret)
        self.secret = secret
        self.unique_keys = unique_keys
        self.has_custom_rejections = callable(page) or document is not None
        """Whether a function of the application makes the body of a rejection."""
        self.rules = Rules(
            strict_keys=False,
            strip=(),
            retry_after=VIEW.retry_after,
            max_request=MAX_PAYLOAD_LEN,
            successes=None,
            secret=secret,
            problems="urn:onceflight:problem:",
            docs=None,
            aliases=checks.hosts("aliases", aliases, "shop.example"),
            login_pages=None if login_pages is None else checks.pages("login_pages", login_pages, "/members/enter"),
            page=page,
            document=document,
            ignore_fields=checked_fields(ignore_fields),
            unique_keys=unique_keys,
        )
