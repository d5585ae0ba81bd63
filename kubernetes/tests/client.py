"""A CSI client whose methods are the calls, with the fields of the request as keyword arguments."""

from typing import Any

import csi_pb2
import grpc

METHODS = {method.name: method for service in csi_pb2.DESCRIPTOR.services_by_name.values() for method in service.methods}
BLOCK = {"block": {}, "access_mode": {"mode": "SINGLE_NODE_WRITER"}}
SHARED_BLOCK = {"block": {}, "access_mode": {"mode": "MULTI_NODE_MULTI_WRITER"}}


def mounted(kind: str = "", *flags: str) -> dict[str, Any]:
    return {"mount": {"fs_type": kind, "mount_flags": flags}, "access_mode": {"mode": "SINGLE_NODE_WRITER"}}


class Client:
    def __init__(self, socket: object) -> None:
        # The Go clients send this authority. The default, a percent-encoded path, is refused by the server's HTTP/2 library.
        options = {"grpc.default_authority": "localhost", "grpc.max_reconnect_backoff_ms": 200, "grpc.enable_http_proxy": 0}
        self.channel = grpc.insecure_channel(f"unix://{socket}", list(options.items()))

    def __getattr__(self, name: str) -> Any:
        method = METHODS[name]
        request, response = (getattr(csi_pb2, message.name) for message in (method.input_type, method.output_type))
        call = self.channel.unary_unary(f"/{method.containing_service.full_name}/{name}", request.SerializeToString, response.FromString)
        return lambda timeout=240, **fields: call(request(**fields), timeout=timeout, wait_for_ready=True)
