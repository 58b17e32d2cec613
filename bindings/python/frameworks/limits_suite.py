"""A plugin for pytest that runs the tests of `limits` on Plimsoll, in place of its memory storage."""

import pytest

from plimsoll.limits import AsyncPlimsollStorage, PlimsollStorage

STAND_INS = {"memory://": PlimsollStorage, "async+memory://": AsyncPlimsollStorage}


def pytest_collection_modifyitems(items):
    # The other tests need another store, or use none.
    items[:] = [item for item in items if hasattr(item, "callspec") and item.callspec.params.get("uri") in STAND_INS]


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item):
    storage = STAND_INS[item.callspec.params["uri"]]
    uri = f"{storage.STORAGE_SCHEME[0]}://{item.funcargs['folder_with_a_node']}"
    item.funcargs["uri"] = uri
    if "expected_instance" in item.funcargs:
        item.funcargs["expected_instance"] = storage
    return (yield)


@pytest.fixture(autouse=True)
def folder_with_a_node(tmp_path):
    """Some tests allow a hit only 30 ms, so the node starts before them, as their other stores do."""
    storage = PlimsollStorage(f"plimsoll://{tmp_path}")
    storage.incr("start", 1)
    storage.reset()
    return tmp_path
