"""Values and exceptions that only Python has. The conformance cases cover the others."""

import collections
import copy
import datetime
import http
import pickle
from typing import Any

import pytest

import plimsoll


@pytest.mark.parametrize("store", ["app:cache", "app:records", "app:deployments", "app:sessions"])
def test_values_keep_their_types(engine: plimsoll.Engine, store: str) -> None:
    values = [
        [True, 1, 1.0, "1", b"1", None, [], {}, "", b""],
        {1: "a", 2: "b"},
        {1: None, 2: [None]},
        {False: 0, 2: b"", 2.5: None, "$plimsoll": "bytes", b"\xff": {}},
        False,
    ]
    handle = engine.store(store)
    for value in values:
        assert repr(handle.put("k", value).value) == repr(handle.get("k", "absent")) == repr(value)


def test_related_types_become_the_plain_ones(cache: plimsoll.Store) -> None:
    cache.set("k", collections.OrderedDict(b=(1, bytearray(b"x")), a=http.HTTPStatus.OK))
    assert repr(cache.get("k")) == "{'a': 200, 'b': [1, b'x']}"
    assert cache.get("absent", 7) == 7


def cyclic() -> list[Any]:
    value: list[Any] = []
    value.append(value)
    return value


def doubled(times: int) -> list[Any]:
    value: list[Any] = ["x" * 100]
    for _ in range(times):
        value = [value, value]
    return value


REJECTED = {
    "None can't be the whole value": None,
    r'value\["a"\]\[1\]: the type date can': {"a": [0, datetime.date.min]},
    "the type set can": {1},
    "beyond 64 bits": [2**63],
    "lone surrogate": "\ud800",
    "this bytes can't be a key": {b"text": 1},
    "this tuple can't be a key": {(1, 2): 1},
    "this NoneType can't be a key": {None: 1},
    "this float can't be a key": {float("nan"): 1},
    "contains itself": cyclic(),
    "larger than the limit": doubled(60),
}


@pytest.mark.parametrize("message", REJECTED)
def test_value_that_would_not_come_back_is_invalid(cache: plimsoll.Store, message: str) -> None:
    with pytest.raises(plimsoll.Invalid, match=message) as caught:
        cache.set("k", REJECTED[message])
    assert (caught.value.outcome, cache.has("k")) == ("none", False)


def test_value_at_the_depth_limit_comes_back(cache: plimsoll.Store) -> None:
    value: list[Any] = []
    for _ in range(63):
        value = [value]
    assert cache.put("k", value).value == cache.get("k") == value


def test_wrong_arguments_name_their_cause(cache: plimsoll.Store) -> None:
    wrong: Any = 5
    with pytest.raises(TypeError, match="int"):
        cache.get(wrong)
    with pytest.raises(TypeError, match="Put, Delete and Check, not int"):
        cache.transact([wrong])
    with pytest.raises(plimsoll.Invalid, match="no condition") as caught:
        cache.transact([plimsoll.Delete("a"), plimsoll.Check("b")])
    assert caught.value.details["index"] == 2
    with pytest.raises(plimsoll.Invalid, match="limit"):
        cache.list(limit=-1)
    with pytest.raises(plimsoll.Invalid, match="wait"):
        cache.lock("k", wait=-1)


def test_exceptions_and_results_can_be_pickled(cache: plimsoll.Store) -> None:
    old, new = cache.put("k", 1), cache.put("k", 2)
    with pytest.raises(plimsoll.Conflict) as caught:
        cache.delete("k", if_version=old.version)
    for error in (pickle.loads(pickle.dumps(caught.value)), copy.copy(caught.value)):
        assert (type(error), str(error)) == (plimsoll.Conflict, str(caught.value))
        assert (error.kind, error.outcome, error.retryable, error.details["version"]) == ("Conflict", "none", True, new.version)
    assert pickle.loads(pickle.dumps(cache.list())).items == [new] == [cache.entry("k")]
