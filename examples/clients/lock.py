import grpc, time
pb, rpc = grpc.protos_and_services("store.proto")
options = [("grpc.default_authority", "localhost"), ("grpc.service_config", '{"loadBalancingConfig": [{"round_robin": {}}], "healthCheckConfig": {"serviceName": ""}}')]
store = rpc.StoreStub(grpc.insecure_channel("ipv4:127.0.0.1:7949,127.0.0.1:7959,127.0.0.1:7969", options))
def call(method, request):  # Repeats a call until a node answers. The request id makes that safe.
    while True:
        try: return method(request, timeout=10)
        except grpc.RpcError as error:
            if error.code().name not in ("UNAVAILABLE", "DEADLINE_EXCEEDED"): raise
            time.sleep(0.1)
session = call(store.OpenSession, pb.OpenSessionRequest(store="app:deployments")).session
lock = call(store.Put, pb.PutRequest(store="app:deployments", key="lock", value=pb.Value(bytes=b"me"), only_if_absent=True, ttl_seconds=300, request_id=f"{session}/1"))
input(f"locked with fencing token {lock.revision}; kill the leader, then press Enter\n")
call(store.Delete, pb.DeleteRequest(store="app:deployments", key="lock", if_version=lock.version, request_id=f"{session}/2"))
print("unlocked")
