"""The driver for `plimsoll fuzz exec:` (docs/drivers.md). Its processes share the built-in Raft store."""

import json
import sys
from typing import Any

import plimsoll

store = plimsoll.open().store("app:deployments")
# The fuzzer's versions are integers, and the store's are EPOCH-NUMBER.
epoch = store.put("started", True).version.split("-")[0]


def described(entry: plimsoll.Entry) -> dict[str, Any]:
    return {"key": entry.key, "value": entry.value, "version": int(entry.version.split("-")[1])}


def written(result: plimsoll.Entry | bool) -> dict[str, Any]:
    return {"ok": result} if isinstance(result, bool) else {"ok": True, **described(result)}


def arguments(request: dict[str, Any]) -> dict[str, Any]:
    result: dict[str, Any] = {name: request[name] for name in ("key", "value", "if_absent") if name in request}
    if "if_version" in request:
        result["if_version"] = f"{epoch}-{request['if_version']}"
    if "ttl_ms" in request:
        result["ttl"] = request["ttl_ms"] / 1000
    return result


def answer(request: dict[str, Any]) -> dict[str, Any]:
    match request["op"]:
        case "hello":
            # An entry of a Raft store expires with the first commit after its deadline (docs/design/time.md).
            return {"conditions": True, "transactions": True, "list": True, "ttl_ms": 200, "late_ms": 2000}
        case "get":
            entry = store.entry(request["key"])
            return described(entry) if entry else {"value": None}
        case "list":
            page = store.list(request["prefix"], after=request["after"], limit=request["limit"])
            return {"items": [described(entry) for entry in page.items], "more": page.has_more}
        case "transact":
            kinds = {"put": plimsoll.Put, "delete": plimsoll.Delete, "check": plimsoll.Check}
            results = store.transact([kinds[it["op"]](**arguments(it)) for it in request["ops"]])
            return {"ok": True, "results": [written(result) for result in results]}
    return written(getattr(store, request["op"])(**arguments(request)))


for line in sys.stdin:
    try:
        reply = answer(json.loads(line))
    except (plimsoll.AlreadyExists, plimsoll.Conflict, plimsoll.NotFound):
        reply = {"ok": False}
    except plimsoll.Error as error:
        reply = {"error": str(error)}
    print(json.dumps(reply), flush=True)
