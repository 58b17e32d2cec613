"""The driver for bindings/conformance. With the argument `aio`, it uses the API for asyncio."""

import asyncio
import dataclasses
import inspect
import json
import math
import sys
from typing import Any

import plimsoll
import plimsoll.aio

OPTIONS: dict[str, Any] = {
    "value": lambda text: json.loads(text, object_hook=untagged),
    "ttl": float,
    "wait": float,
    "timeout": float,
    "limit": int,
    "by": int,
    "initial_ttl": float,
    "if_absent": bool,
}
OPERATIONS = {"put": plimsoll.Put, "delete": plimsoll.Delete, "check": plimsoll.Check}


def untagged(members: dict[str, Any]) -> Any:
    match members.pop("$plimsoll", None):
        case "float":
            return float(members["value"])
        case "bytes":
            return bytes.fromhex(members["hex"])
        case "table":
            return {int(name[2:]) if name[0] == "i" else name[2:]: part for name, part in members.items()}
    return members


def tagged(value: Any) -> Any:
    if dataclasses.is_dataclass(value):
        return {field.name: tagged(getattr(value, field.name)) for field in dataclasses.fields(value)}
    if isinstance(value, bytes):
        return {"$plimsoll": "bytes", "hex": value.hex()}
    if isinstance(value, float) and not math.isfinite(value):
        return {"$plimsoll": "float", "value": str(value)}
    if isinstance(value, list):
        return [tagged(item) for item in value]
    if isinstance(value, dict) and not all(isinstance(key, str) for key in value):
        return {"$plimsoll": "table"} | {f"{type(key).__name__[0]}:{key}": tagged(part) for key, part in value.items()}
    if isinstance(value, dict):
        return {key: tagged(part) for key, part in value.items()}
    return value


class Driver:
    engine: Any
    store: Any
    watch: Any
    lock: Any
    error: plimsoll.Error

    def __init__(self, api: Any) -> None:
        self.api = api
        self.loop = asyncio.new_event_loop()
        self.staged: list[Any] = []

    def run(self, result: Any) -> Any:
        return self.loop.run_until_complete(result) if inspect.isawaitable(result) else result

    def answer(self, op: str, **members: Any) -> Any:
        match op:
            case "open" if "value" in members:
                self.engine = self.run(self.api.open(members["value"]))
            case "open":
                name = "open_folder" if "folder" in members else "connect" if "addresses" in members else "open"
                self.engine = self.run(getattr(self.api, name)(**members))
            case "status" | "backup":
                return dict.fromkeys(["status", "left_out"], self.run(getattr(self.engine, op)(**members)))
            case "update":
                return self.update(**members)
            case "items":
                items = self.store.items(**members)
                return {"items": list(items if self.api is plimsoll else iter(lambda: self.run(anext(items, None)), None))}
            case "get_many" | "set_many" | "delete_many":
                return dict.fromkeys(["value", "count"], self.run(getattr(self.store, op)(members.pop("value"), **members)))
            case "store":
                self.store = self.run(self.engine.store(**members))
            case "close":
                self.run(self.engine.close())
            case "stage":
                self.staged.append(OPERATIONS[members.pop("type")](**members))
            case "transact":
                staged, self.staged = self.staged, []
                return {"results": [getattr(it, "version", it) for it in self.run(self.store.transact(staged))]}
            case "resolve":
                self.run(self.store.resolve(self.error))
            case "next":
                return self.run(self.watch.next(**members))
            case "unwatch":
                self.watch.close()
            case "held":
                return {"ok": self.lock.is_held()}
            case "lost":
                if reason := self.run(self.lock.lost(**members)):
                    raise reason
            case "release":
                self.run(self.lock.release())
            case "hello":
                return {"lacks": []}
            case _:
                return self.store_answer(op, self.run(getattr(self.store, op)(**members)))

    def update(self, key: str, append: str, rival: str = "", **options: Any) -> Any:
        calls = []

        async def after(write: Any, value: str) -> str:
            await write
            return value

        def change(old: str) -> Any:
            calls.append(old)
            write = rival and len(calls) == 1 and self.store.set(key, json.loads(rival))
            return after(write, old + append) if write else old + append

        return {"value": self.run(self.store.update(key, change, default="", **options)), "calls": len(calls)}

    def store_answer(self, op: str, result: Any) -> Any:
        match op:
            case "get" | "increment":
                return {"value": result}
            case "entry":
                return {"entry": result, "position": result and result.position}
            case "has" | "delete":
                return {"ok": result}
            case "watch":
                self.watch = result
            case "lock":
                self.lock = result
                return {"token": result.token}
            case _:
                return result


driver = Driver(plimsoll.aio if sys.argv[1:] == ["aio"] else plimsoll)
for line in sys.stdin.buffer:
    try:
        answer = driver.answer(**{name: OPTIONS.get(name, str)(text) for name, text in json.loads(line).items()})
    except plimsoll.Error as error:
        driver.error = error
        answer = {"error": error.kind, "outcome": error.outcome, "retryable": error.retryable}
        answer |= {"details": error.details, "message": str(error)}
    print(json.dumps(tagged(answer or {})), flush=True)
