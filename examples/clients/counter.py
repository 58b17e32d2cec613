# Four processes each add 25 to a counter, with compare-and-set.
import grpc, itertools, multiprocessing, time

pb, rpc = grpc.protos_and_services("store.proto")
NODES = "ipv4:127.0.0.1:7949,127.0.0.1:7959,127.0.0.1:7969"
# With this configuration, the client calls only the nodes that are ready.
SERVICE_CONFIG = '{"loadBalancingConfig": [{"round_robin": {}}], "healthCheckConfig": {"serviceName": ""}}'
COUNTER = dict(store="app:deployments", key="counter")


def connect():
    # Without an authority, grpcio sends the whole list as the host name, which the node rejects.
    options = [("grpc.default_authority", "localhost"), ("grpc.service_config", SERVICE_CONFIG)]
    return rpc.StoreStub(grpc.insecure_channel(NODES, options))


def call(method, request):
    """Repeats a call until a node answers. Returns None for an absent key or a failed condition."""
    while True:
        try:
            return method(request, timeout=10)
        except grpc.RpcError as error:
            if error.code().name in ("NOT_FOUND", "ALREADY_EXISTS", "ABORTED"):
                return None
            if error.code().name not in ("UNAVAILABLE", "DEADLINE_EXCEEDED"):
                raise
            time.sleep(0.1)


def add(times):
    store = connect()
    session = call(store.OpenSession, pb.OpenSessionRequest(store=COUNTER["store"])).session
    numbers = itertools.count(1)
    while times > 0:
        entry = call(store.Get, pb.GetRequest(**COUNTER))
        condition = dict(if_version=entry.version) if entry else dict(only_if_absent=True)
        value = pb.Value(integer=entry.value.integer + 1 if entry else 1)
        request_id = f"{session}/{next(numbers)}"
        if call(store.Put, pb.PutRequest(**COUNTER, **condition, value=value, request_id=request_id)):
            times -= 1


if __name__ == "__main__":
    # gRPC does not survive a fork, so each process starts from scratch.
    with multiprocessing.get_context("spawn").Pool(4) as processes:
        processes.map(add, [25] * 4, chunksize=1)
    store = connect()
    print("counter:", call(store.Get, pb.GetRequest(**COUNTER)).value.integer)
