"""Writes the records of a release's recipes for webhooks and messages. ffi-tests/python/test_recipes.py reads them."""

from __future__ import annotations

import re
from contextlib import closing
from functools import partial

from fixtures import Sqlite, in_child, output_of

RESULTS = {"storable": "receipt", "unstorable": object()}


def run_recipe(release: str, page: str, url: str) -> dict:
    """Runs the page's first program on the store, and returns its global names."""
    # Up to 0.2.0, the recipes were in docs/guides.
    paths = [f"docs/{folder}/{page}.md" for folder in ("stores", "guides")]
    (path,) = output_of("git", "ls-tree", "--full-tree", "--name-only", release, *paths).split()
    text = output_of("git", "show", f"{release}:{path}")
    program = re.findall(r"```python\n(.*?)```", text, re.DOTALL)[0]
    names = {"__name__": "recipe"}
    exec(program.replace(f"sqlite:{page}.db", url), names)
    names["handle"] = lambda event: RESULTS[event["id"]]
    return names


def deliver_events(release: str, url: str) -> None:
    receive = run_recipe(release, "webhooks", url)["receive"]
    consume = run_recipe(release, "messages", url)["consume"]
    for event_id in RESULTS:
        assert receive({"id": event_id}) == 200
        consume({"id": event_id}, lambda: None)


def write(release: str) -> None:
    with closing(Sqlite()) as store:
        in_child(partial(deliver_events, release, store.url))
        store.save(f"{release}/recipes")
