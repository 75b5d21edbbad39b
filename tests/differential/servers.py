"""Starts the two API servers on loopback, and sends requests to them."""

import contextlib
import http.client
import json
import os
import secrets
import socket
import ssl
import subprocess
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

from testbed.kubeconfig import read_kubeconfig
from testbed.waiting import until

JSON = "application/json"
SERVICE_CIDR = "10.96.0.0/16"
# Features that are on by default in the version that Kontiki announces. The reference gets those that it knows.
GATES = (
    "ContainerRestartRules", "DeploymentReplicaSetTerminatingReplicas", "DRADeviceTaints", "EnvFiles", "HostnameOverride",
    "HPAConfigurableTolerance", "ImageVolume", "MaxUnavailableStatefulSet", "MutableCSINodeAllocatableCount",
    "PodTopologyLabelsAdmission", "RelaxedServiceNameValidation",
)  # fmt: skip


@dataclass(frozen=True)
class Request:
    method: str
    path: str
    body: object = None
    content_type: str = JSON
    accept: str = JSON


@dataclass(frozen=True)
class Response:
    code: int
    body: dict
    warnings: frozenset

    @property
    def ok(self):
        return self.code < 400


class Client:
    def __init__(self, url, tls, token=None):
        self.connection = http.client.HTTPSConnection(urlsplit(url).netloc, context=tls, timeout=120)
        self.headers = {"User-Agent": "differential"} | ({"Authorization": f"Bearer {token}"} if token else {})

    def send(self, request):
        """Returns `None` if the server hangs up twice, which kube-apiserver does when a request makes it panic."""
        # Without spaces, like Go's clients: upstream compares embedded JSON byte by byte.
        body = None if request.body is None else json.dumps(request.body, separators=(",", ":"), sort_keys=True)
        headers = self.headers | {"Content-Type": request.content_type, "Accept": request.accept}
        for _ in range(2):
            try:
                self.connection.request(request.method, request.path, body, headers)
                response = self.connection.getresponse()
                text = response.read().decode(errors="replace")
            except (OSError, http.client.HTTPException):
                self.connection.close()
                continue
            parsed = json.loads(text) if text.startswith("{") else {"message": text}
            return Response(response.status, parsed, frozenset(response.headers.get_all("Warning") or ()))
        return None


def free_ports(count):
    with contextlib.ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


@contextlib.contextmanager
def running(program, folder, flags):
    with (folder / f"{program.name}.log").open("wb") as log:
        process = subprocess.Popen([program, *(f"--{name}={value}" for name, value in flags.items())], stdout=log, stderr=log)
    try:
        yield process
    finally:
        process.kill()
        process.wait()


@contextlib.contextmanager
def reference(programs: Path, folder: Path):
    """kube-apiserver with an etcd of its own, and no controllers."""
    folder.mkdir()
    client_port, peer_port, port = free_ports(3)
    etcd, token, key = f"http://127.0.0.1:{client_port}", secrets.token_urlsafe(), folder / "tokens.key"
    (folder / "users.csv").write_text(f"{token},admin,,system:masters\n")
    subprocess.run(["openssl", "ecparam", "-name", "prime256v1", "-genkey", "-noout", "-out", key], check=True)
    usage = subprocess.run([programs / "kube-apiserver", "--help"], check=True, capture_output=True, text=True).stdout
    etcd_flags = {
        "data-dir": folder / "etcd",
        "listen-client-urls": etcd,
        "advertise-client-urls": etcd,
        "listen-peer-urls": f"http://127.0.0.1:{peer_port}",
    }
    flags = {
        "advertise-address": "127.0.0.1",
        "allow-privileged": "true",
        "authorization-mode": "Node,RBAC",
        "bind-address": "127.0.0.1",
        "cert-dir": folder,
        "endpoint-reconciler-type": "none",
        "etcd-servers": etcd,
        "feature-gates": ",".join(f"{gate}=true" for gate in GATES if f"{gate}=" in usage),
        "secure-port": port,
        "service-account-issuer": "https://kubernetes.default.svc",
        "service-account-key-file": key,
        "service-account-signing-key-file": key,
        "service-cluster-ip-range": SERVICE_CIDR,
        "token-auth-file": folder / "users.csv",
    }
    with running(programs / "etcd", folder, etcd_flags), running(programs / "kube-apiserver", folder, flags) as server:

        def ready_client():
            if server.poll() is not None:
                raise RuntimeError("kube-apiserver has exited:\n" + (folder / "kube-apiserver.log").read_text()[-2000:])
            try:
                tls = ssl.create_default_context(cafile=folder / "apiserver.crt")
            except OSError:
                return None
            client = Client(f"https://127.0.0.1:{port}", tls, token)
            response = client.send(Request("GET", "/readyz"))
            return client if response and response.ok else None

        yield until("kube-apiserver is ready", ready_client)


@contextlib.contextmanager
def kontiki(binary: Path, folder: Path):
    """A cluster of one replica without nodes."""

    def run(*arguments):
        environment = os.environ | {"KUBECONFIG": str(folder.with_name("unused-kubeconfig"))}
        subprocess.run([binary, *arguments, "--data-dir", folder], check=True, stdout=subprocess.DEVNULL, env=environment)

    run("up", "--servers=1", "--nodes=0", "--port=0", "--detach")
    try:
        yield Client(*read_kubeconfig(folder / "kubeconfig"))
    finally:
        run("down", "--purge")
