"""`syncs.py FOLDER WAY` is a driver with a file for each key, which it makes durable in one of several ways."""

import ctypes
import json
import mmap
import os
import sys
import threading
from pathlib import Path

IO_URING_SETUP = 425
folder, way = Path(sys.argv[1]), sys.argv[2]
if way == "io_uring":
    assert ctypes.CDLL(None).syscall(IO_URING_SETUP, 1, ctypes.create_string_buffer(120)) == -1


def sync_and_close(file):
    os.fsync(file)
    os.close(file)


def put(path, value):
    file = os.open(path, os.O_RDWR | os.O_CREAT | {"O_DSYNC": os.O_DSYNC, "O_TRUNC": os.O_TRUNC}.get(way, 0))
    if way in ("wrong-page", "msync"):
        os.ftruncate(file, 2 * mmap.PAGESIZE)
        with mmap.mmap(file, 0) as memory:
            memory.write(value)
            memory.flush(0 if way == "msync" else mmap.PAGESIZE, 1)
    else:
        os.pwritev(file, [value], 0, os.RWF_DSYNC if way == "RWF_DSYNC" else 0)
    if way in ("fsync", "O_TRUNC"):
        os.fsync(file)
    elif way == "late":
        threading.Thread(target=sync_and_close, args=[os.dup(file)]).start()
    os.close(file)


for request in map(json.loads, sys.stdin):
    path, answer = folder / request.get("key", ""), {"delete": False}
    if request["op"] == "put":
        put(path, b"%12d" % request["value"])
        answer = {"ok": True}
    elif request["op"] == "get":
        text = path.read_text().strip("\0") if path.exists() else ""
        answer = {"value": int(text) if text else None}
    print(json.dumps(answer), flush=True)
