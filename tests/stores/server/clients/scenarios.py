"""Uses a server through grpcio. Arguments: a scenario, the address, and the scenario's own ones."""

import json
import os
import signal
import sys
import time
from pathlib import Path

import grpc

pb, rpc = grpc.protos_and_services("store.proto")
scenario, address, *arguments = sys.argv[1:]
STORE = "app:deployments"


def connect(options=()):
    return rpc.StoreStub(grpc.insecure_channel(address, options))


def put(key, data=b"x"):
    return pb.PutRequest(store=STORE, key=key, value=pb.Value(bytes=data))


def get(key):
    return pb.GetRequest(store=STORE, key=key)


def compression():
    for algorithm in (grpc.Compression.Gzip, grpc.Compression.Deflate):
        channel = grpc.insecure_channel(address, compression=algorithm)
        store, key = rpc.StoreStub(channel), algorithm.name * 100
        changes = store.Watch(pb.WatchRequest(store=STORE, prefix=key))
        next(changes)
        store.Put(put(key, b"abc" * 300_000))
        assert store.Get(get(key)).value.bytes == b"abc" * 300_000
        assert next(it for it in changes if it.events).events[0].key == key
        # The first field of a health check is a string too. grpcio compresses only what shrinks.
        name = pb.InfoRequest(store="x" * 1000).SerializeToString()
        check = channel.unary_unary("/grpc.health.v1.Health/Check").future(name)
        assert check.code() == grpc.StatusCode.NOT_FOUND, check.exception()


def stall(process):
    store = connect([("grpc.keepalive_time_ms", 1000), ("grpc.http2.max_pings_without_data", 0)])
    changes = store.Watch(pb.WatchRequest(store=STORE, prefix="patient"))
    next(changes)
    for _ in range(3):
        os.kill(int(process), signal.SIGSTOP)
        # The threads of the server stop some time after the signal, and may still answer.
        while store.Get.future(get("k"), timeout=0.2).code() == grpc.StatusCode.NOT_FOUND:
            pass
        hasty = []
        for _ in range(3):
            hasty += [store.Get.future(get("k"), timeout=0.2) for _ in range(700)]
            codes = {it.code() for it in hasty}
            assert codes == {grpc.StatusCode.DEADLINE_EXCEEDED}, codes
        patient = store.Put.future(put("patient"), timeout=60)
        time.sleep(0.1)
        os.kill(int(process), signal.SIGCONT)
        version = patient.result().version
        assert next(it for it in changes if it.events).version == version
    for call in [store.Get.future(get("patient"), timeout=60) for _ in range(3000)]:
        call.result()


def retries(*keys):
    codes = ["UNAVAILABLE", "DEADLINE_EXCEEDED", "INTERNAL", "CANCELLED"]
    pauses = {"initialBackoff": "0.01s", "maxBackoff": "0.01s", "backoffMultiplier": 1}
    policy = {"maxAttempts": 3, "retryableStatusCodes": codes, **pauses}
    config = {"methodConfig": [{"name": [{"service": "plimsoll.v1.Store"}], "retryPolicy": policy}]}
    store = connect([("grpc.service_config", json.dumps(config))])
    for key in keys:
        assert store.Put.future(put(key), timeout=60).code().name in codes


def largest(limit):
    store = connect([("grpc.max_receive_message_length", int(limit))])
    assert store.Get(get("large")).ByteSize() > 4 << 20


def tls(certificate):
    channel = grpc.secure_channel(address, grpc.ssl_channel_credentials(Path(certificate).read_bytes()))
    rpc.StoreStub(channel).Info(pb.InfoRequest(store="app:cache"), timeout=60)


{it.__name__: it for it in (compression, stall, retries, largest, tls)}[scenario](*arguments)
