"""Tests the errors of ``onceflight.sql``."""

import pytest

from support import onceflight


@pytest.mark.parametrize("store", ["host=db password=sesame", "db/shop?password=sesame"])
def test_unknown_store_is_named_without_a_password(store):
    with pytest.raises(onceflight.OnceflightError, match="no statements") as raised:
        onceflight.sql(store, "claim")
    assert "sesame" not in str(raised.value)
