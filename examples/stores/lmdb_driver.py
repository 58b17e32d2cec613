"""A driver for `plimsoll fuzz exec:`, on the package lmdb. The argument is the folder; `nosync` after it sets MDB_NOSYNC."""

import json
import sys
from typing import Any

import lmdb

Json = dict[str, Any]

database: Any = lmdb.open(sys.argv[1], map_size=1 << 30, sync="nosync" not in sys.argv[2:])


def answer(request: Json) -> Json:
    if request["op"] == "hello":
        return {"conditions": True, "strings": True, "server": "LMDB " + ".".join(map(str, lmdb.version()))}
    key = request["key"].encode()
    with database.begin(write=request["op"] != "get") as transaction:
        stored = json.loads(transaction.get(key, b"null"))
        if request["op"] == "get":
            return {"value": stored}
        if request.keys() & {"if_absent", "if_version"} and stored != request.get("if_version"):
            return {"ok": False}
        if request["op"] == "delete":
            return {"ok": transaction.delete(key)}
        return {"ok": transaction.put(key, json.dumps(request["value"]).encode())}


for line in sys.stdin:
    print(json.dumps(answer(json.loads(line))), flush=True)
