# A driver for `plimsoll fuzz` with versions, TTLs, listing and transactions, on an SQLite file.
import json, sqlite3, sys, time

db = sqlite3.connect(sys.argv[1], isolation_level=None, timeout=60)
db.row_factory = sqlite3.Row
db.execute("PRAGMA synchronous = OFF")
db.execute("""CREATE TABLE IF NOT EXISTS kv (
    version INTEGER PRIMARY KEY AUTOINCREMENT, key TEXT UNIQUE, value INTEGER, deadline REAL)""")

def get(request):
    row = db.execute("SELECT value, version FROM kv WHERE key = :key", request).fetchone()
    return dict(row) if row else {"value": None}

def condition_holds(op):
    version = get(op).get("version")
    return version is None if "if_absent" in op else op.get("if_version", version) == version

def execute(op):
    if op["op"] == "put":
        deadline = time.time() + op["ttl_ms"] / 1000 if "ttl_ms" in op else None
        put = db.execute("REPLACE INTO kv VALUES (NULL, ?, ?, ?)", (op["key"], op["value"], deadline))
        return {"ok": True, "version": put.lastrowid}
    if op["op"] == "delete":
        return {"ok": db.execute("DELETE FROM kv WHERE key = :key", op).rowcount == 1}
    return {}

def answer(request):
    if request["op"] == "hello":
        return {"conditions": True, "transactions": True, "list": True, "ttl_ms": 200}
    if request["op"] == "get":
        return get(request)
    if request["op"] == "list":
        query = "SELECT * FROM kv WHERE key GLOB :prefix || '*' AND key > :after ORDER BY key"
        items = [dict(row) for row in db.execute(query, request)]
        return {"items": items[:request["limit"]], "more": len(items) > request["limit"]}
    ops = request.get("ops", [request])
    if not all(map(condition_holds, ops)):
        return {"ok": False}
    results = [execute(op) for op in ops]
    return {"ok": True, "results": results} if request["op"] == "transact" else results[0]

for line in sys.stdin:
    db.execute("BEGIN IMMEDIATE")
    db.execute("DELETE FROM kv WHERE deadline <= ?", (time.time(),))
    result = answer(json.loads(line))
    db.execute("COMMIT")
    print(json.dumps(result), flush=True)
