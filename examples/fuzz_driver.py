# A driver for `plimsoll fuzz`. Its store is a table in the SQLite file that the argument names.
import json, sqlite3, sys

db = sqlite3.connect(sys.argv[1], isolation_level=None)
db.execute("CREATE TABLE IF NOT EXISTS kv (key TEXT PRIMARY KEY, value INTEGER)")

def changes_a_row(sql, request):
    return {"ok": db.execute(sql, request).rowcount == 1}

def answer(request):
    if request["op"] == "hello":
        return {"conditions": True}
    if request["op"] == "get":
        rows = db.execute("SELECT value FROM kv WHERE key = :key", request).fetchall()
        return {"value": rows[0][0] if rows else None}
    # The answers contain no versions, so `if_version` is the expected value.
    where = "key = :key AND value = :if_version" if "if_version" in request else "key = :key"
    if request["op"] == "delete":
        return changes_a_row(f"DELETE FROM kv WHERE {where}", request)
    if "if_version" in request:
        return changes_a_row(f"UPDATE kv SET value = :value WHERE {where}", request)
    if_present = "IGNORE" if "if_absent" in request else "REPLACE"
    return changes_a_row(f"INSERT OR {if_present} INTO kv VALUES (:key, :value)", request)

for line in sys.stdin:
    print(json.dumps(answer(json.loads(line))), flush=True)
