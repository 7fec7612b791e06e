"""Reads the data that earlier releases stored. Each function names the format that needs it.

Nothing here serves a process of an earlier release. ``src/http/legacy`` has the formats that the C library reads, and
``tests/released/stored`` has examples.

A few formats need no code of their own, because they only lack something:

| Data | Written by | Lacks | Read in |
|-|-|-|-|
| the attempt count of ``@once`` | 0.1.1 | the release time | ``_once/attempts`` |
| the reader digests of ``@once`` | 0.1.1 to 0.2.0 | some digests with a prefix | ``_once/readers`` |
| a pickled ``requests`` adapter | 0.1.0 | its ``Coalesce`` | ``requests`` |
"""

from __future__ import annotations

from typing import Any, Dict, List

from ._common.keys import join, to_key


def flat_dict_name(value: Dict[Any, Any]) -> bytes:
    """Encodes a dict of simple values as 0.1.0 did. Raises ``TypeError`` for any other dict.

    This encoding omits the order of an ``OrderedDict`` and the attributes of a subclass. Stored keys and fingerprints
    contain it, so new records get it too.
    """
    pairs = [b"\xfftuple:" + join([to_key(name), _flat_item(item)]) for name, item in value.items()]
    return b"\xffdict:" + join(sorted(pairs))


def _flat_item(item: Any) -> bytes:
    if item is None or isinstance(item, bool):
        return b"\xff" + repr(item).encode()
    return to_key(item)


def with_advice(text: str, advice: str) -> str:
    """Completes the message in the record of a ``NotKept``, which releases up to 0.1.1 stored without the advice."""
    return text.removesuffix(advice) + advice


def has_other_cookies(stored_owners: List[str], stored_readers: List[str], cookie_digest: str) -> bool:
    """Checks the owner of a response that ``@once`` stored for an anonymous request with a UUID key.

    In 0.1.0, the only protection of such a response is its owner, a digest of the raw cookies. Releases up to 0.1.11
    stored that owner beside the reader digests, which then decide alone.
    """
    return bool(stored_owners) and not stored_readers and stored_owners != [cookie_digest]


def digests_for_a_stranger(stored_readers: List[str]) -> List[str]:
    """Returns the reader digests of ``@once`` that a request without credentials, cookies or a session may match.

    Releases up to 0.1.4 stored the second digest, that of the state after the view, even if every stranger had it.
    """
    return stored_readers[:1]
