"""A driver for `plimsoll fuzz exec:`, on PyMySQL. Name the server with `--endpoint`; it must accept root without a password."""

import json
import os
import sys
from functools import cache
from importlib import import_module
from typing import Any

# The package has no type annotations.
pymysql = import_module("pymysql")


@cache
def cursor() -> Any:
    host, port = os.environ["PLIMSOLL_ENDPOINT"].rsplit(":", 1)
    return pymysql.connect(host=host, port=int(port), user="root", autocommit=True, ssl_disabled=True).cursor()


def answer(request: dict[str, Any]) -> dict[str, Any]:
    def run(sql: str) -> bool:
        return bool(cursor().execute(sql, {name: str(value) for name, value in request.items()}))

    row = "name = %(key)s" + " AND value = %(if_version)s" * ("if_version" in request)
    match request["op"]:
        case "hello":
            run("SELECT version()")
            return {"conditions": True, "strings": True, "setup": True, "server": f"MariaDB {cursor().fetchone()[0]}"}
        case "setup":
            run("CREATE DATABASE IF NOT EXISTS plimsoll_fuzz")
            sql = "CREATE TABLE IF NOT EXISTS plimsoll_fuzz.kv (name VARBINARY(200) PRIMARY KEY, value TEXT)"
        case "teardown":
            sql = "DROP DATABASE plimsoll_fuzz"
        case "get":
            return {"value": cursor().fetchone()[0] if run(f"SELECT value FROM plimsoll_fuzz.kv WHERE {row}") else None}
        case "delete":
            sql = f"DELETE FROM plimsoll_fuzz.kv WHERE {row}"
        case _ if "if_version" in request:
            sql = f"UPDATE plimsoll_fuzz.kv SET value = %(value)s WHERE {row}"
        case _:
            sql = f"{'INSERT IGNORE' if 'if_absent' in request else 'REPLACE'} INTO plimsoll_fuzz.kv VALUES (%(key)s, %(value)s)"
    return {"ok": run(sql)}


for line in sys.stdin:
    try:
        print(json.dumps(answer(json.loads(line))), flush=True)
    except pymysql.Error as error:
        cursor.cache_clear()
        print(json.dumps({"error": str(error)}), flush=True)
