# Prints each change of the keys "jobs/…" once, even if the node restarts.
import grpc, time

pb, rpc = grpc.protos_and_services("store.proto")
store = rpc.StoreStub(grpc.insecure_channel("127.0.0.1:7949"))

version = ""
while True:
    try:
        for change in store.Watch(pb.WatchRequest(store="app:deployments", prefix="jobs/", after=version)):
            if not version:
                print("watching", flush=True)
            for event in change.events:
                print(pb.Event.Kind.Name(event.kind), event.key, flush=True)
            version = change.version
    except grpc.RpcError as error:
        if error.code().name not in ("UNAVAILABLE", "DEADLINE_EXCEEDED"):
            raise
    time.sleep(0.1)
