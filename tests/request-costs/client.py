"""A small HTTP/1.1 client. It encodes requests ahead of time and does not decode responses, so that it takes little CPU from the servers."""

import base64
import http.client
import json
import socket
import ssl
import subprocess
import tempfile
import time
from collections import deque
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

JSON = "application/json"
PROTOBUF = "application/vnd.kubernetes.protobuf"
MERGE_PATCH = "application/merge-patch+json"
STRATEGIC_PATCH = "application/strategic-merge-patch+json"
APPLY_PATCH = "application/apply-patch+yaml"
TABLE = "application/json;as=Table;v=v1;g=meta.k8s.io"
TIMEOUT_S = 120

Object = dict[str, Any]


class RequestError(Exception):
    """A server has answered with an error."""


@dataclass(frozen=True)
class Request:
    method: str
    path: str
    body: Object | bytes = b""
    content_type: str = JSON
    accept: str = JSON
    accepts_gzip: bool = False

    def encode(self, token: str | None) -> bytes:
        body = self.body if isinstance(self.body, bytes) else json.dumps(self.body, separators=(",", ":")).encode()
        lines = [
            f"{self.method} {self.path} HTTP/1.1",
            "Host: kubernetes",
            "User-Agent: request-costs",
            f"Accept: {self.accept}",
            f"Content-Type: {self.content_type}",
            f"Content-Length: {len(body)}",
        ]
        if self.accepts_gzip:
            lines.append("Accept-Encoding: gzip")
        if token:
            lines.append(f"Authorization: Bearer {token}")
        return "\r\n".join([*lines, "", ""]).encode() + body


@dataclass
class Client:
    """One user of a cluster. The connections stay open, and are spread over the servers."""

    servers: list[str]
    tls: ssl.SSLContext
    token: str | None
    connections: list[ssl.SSLSocket] = field(default_factory=list)

    def connect(self, count: int) -> None:
        """Opens connections until there are `count` of them."""
        while len(self.connections) < count:
            host, port = self.servers[len(self.connections) % len(self.servers)].rsplit(":", 1)
            plain = socket.create_connection((host, int(port)), TIMEOUT_S)
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self.connections.append(self.tls.wrap_socket(plain, server_hostname=host))

    def disconnect(self) -> None:
        while self.connections:
            self.connections.pop().close()

    def send(self, request: Request) -> bytes:
        self.connect(1)
        self.connections[0].sendall(request.encode(self.token))
        return receive(self.connections[0], request)

    def send_all(self, requests: list[Request], n_connections: int, pause_s: float = 0) -> None:
        """Keeps one request in flight on each connection, and waits for `pause_s` after each response."""
        self.connect(n_connections)
        waiting = deque((request, request.encode(self.token)) for request in requests)
        idle = self.connections[:n_connections]
        in_flight: deque[tuple[ssl.SSLSocket, Request]] = deque()
        while waiting or in_flight:
            while waiting and idle:
                request, encoded = waiting.popleft()
                connection = idle.pop()
                connection.sendall(encoded)
                in_flight.append((connection, request))
            connection, request = in_flight.popleft()
            receive(connection, request)
            idle.append(connection)
            if pause_s:
                time.sleep(pause_s)


def receive(connection: ssl.SSLSocket, request: Request) -> bytes:
    response = http.client.HTTPResponse(connection)
    response.begin()
    body = response.read()
    if response.status >= 300:
        raise RequestError(f"{request.method} {request.path} failed with status {response.status}: {body[:500]!r}")
    return body


class Kubeconfig:
    """The current context of a kubeconfig."""

    def __init__(self, path: Path) -> None:
        command = ["kubectl", "--kubeconfig", str(path), "config", "view", "--minify", "--flatten", "--output", "json"]
        config = json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)
        self.cluster: Object = config["clusters"][0]["cluster"]
        self.user: Object = config["users"][0]["user"]
        self.server: str = self.cluster["server"].removeprefix("https://")

    def client(self, servers: list[str], token: str | None = None) -> Client:
        """A client with this token, or else with the kubeconfig's own credentials."""
        tls = ssl.create_default_context(cadata=base64.b64decode(self.cluster["certificate-authority-data"]).decode())
        token = token or self.user.get("token")
        if not token:
            # The ssl module loads a client certificate only from a file.
            with tempfile.NamedTemporaryFile(buffering=0) as identity:
                for key in ("client-certificate-data", "client-key-data"):
                    identity.write(base64.b64decode(self.user[key]) + b"\n")
                tls.load_cert_chain(identity.name)
        return Client(servers, tls, token)
