"""The developer's machine: its Docker Engine, its cluster, and a neighbour on its LAN.

Everything runs in the namespaces of scripts/lib/namespaces.sh, and ends with them. The neighbour has a further network namespace.
"""

import ctypes
import os
import socket
import subprocess
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TypeVar

T = TypeVar("T")
WORK = Path("/var/lib/differential")
LOGS = Path("/var/log/differential")
CLUSTER = WORK / "cluster"
# The addresses that scripts/isolate gives to the machine and to its router.
ADDRESS, NEIGHBOUR = "198.19.0.2", "198.19.0.1"
NEIGHBOUR_PORT = 9000
WAIT_SECONDS = 120


class Failure(Exception):
    """A step of the test has failed."""


def run(*command: object, stdin: str = "") -> str:
    words = [str(word) for word in command]
    try:
        result = subprocess.run(words, input=stdin, capture_output=True, text=True, timeout=WAIT_SECONDS, check=False)
    except subprocess.TimeoutExpired as error:
        raise Failure(str(error)) from error
    if result.returncode:
        raise Failure(f"`{' '.join(words)}` failed: {(result.stderr or result.stdout).strip()}")
    return result.stdout


def wait_for(condition: Callable[[], T | None], what: str, interval: float = 0.2) -> T:
    """Returns the first true result. A `Failure` counts as false."""
    deadline, cause = time.monotonic() + WAIT_SECONDS, ""
    while time.monotonic() < deadline:
        try:
            if result := condition():
                return result
        except Failure as error:
            cause = f": {error}"
        time.sleep(interval)
    raise Failure(f"waited {WAIT_SECONDS} s for {what}{cause}")


def enter_lan() -> None:
    clone_newnet = 0x40000000
    with Path("/run/netns/lan").open("rb") as namespace:
        if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), clone_newnet):
            raise OSError(ctypes.get_errno(), "cannot enter the neighbour's network namespace")


# A socket stays in the namespace of the thread that has created it.
LAN_THREAD = ThreadPoolExecutor(1, initializer=enter_lan)


def neighbour_socket(kind: socket.SocketKind) -> socket.socket:
    return LAN_THREAD.submit(socket.socket, socket.AF_INET, kind).result()


def is_own_address(address: str) -> bool:
    with socket.socket() as probe:
        try:
            probe.bind((address, 0))
        except OSError:
            return False
    return True


def deny_all_names(server: socket.socket) -> None:
    """Answers each DNS query with NXDOMAIN, so that a name that no service has fails at once."""
    while True:
        query, client = server.recvfrom(512)
        server.sendto(query[:2] + b"\x81\x83" + query[4:], client)


def accept_all(server: socket.socket) -> None:
    while True:
        server.accept()[0].close()


def start_neighbour() -> None:
    run("ip", "-batch", "-", stdin="netns add lan\nlink set unplugged netns lan\n")
    run("ip", "-netns", "lan", "-batch", "-", stdin=f"link set unplugged up\naddress add {NEIGHBOUR}/24 dev unplugged\n")
    resolver, server = neighbour_socket(socket.SOCK_DGRAM), neighbour_socket(socket.SOCK_STREAM)
    resolver.bind((NEIGHBOUR, 53))
    server.bind((NEIGHBOUR, NEIGHBOUR_PORT))
    server.listen()
    threading.Thread(target=deny_all_names, args=[resolver], daemon=True).start()
    threading.Thread(target=accept_all, args=[server], daemon=True).start()
    (WORK / "resolv.conf").write_text(f"nameserver {NEIGHBOUR}\noptions timeout:1 attempts:1\n")
    # With systemd-resolved, the file is a link into /run, which is empty in this namespace.
    target = Path("/etc/resolv.conf").resolve()
    if not target.exists():
        target.parent.mkdir(parents=True, exist_ok=True)
        target.touch()
    run("mount", "--bind", WORK / "resolv.conf", target)


def start(images: set[str]) -> None:
    """Starts the neighbour and Docker Engine, and imports the images with these names."""
    for folder in (WORK, LOGS):
        folder.mkdir()
    for variable in list(os.environ):
        if variable.startswith(("DOCKER_", "COMPOSE_", "SUDO_")) or variable.lower().endswith("_proxy"):
            del os.environ[variable]
    # Both tools use the classic builder, whether or not the machine has buildx.
    os.environ.update(HOME=str(WORK), KUBECONFIG=str(WORK / "unused-kubeconfig"), DOCKER_BUILDKIT="0")
    start_neighbour()
    (WORK / "docker.json").write_text("{}")
    with (LOGS / "dockerd.log").open("wb") as log:
        subprocess.Popen(["dockerd", "--config-file", WORK / "docker.json"], stdin=subprocess.DEVNULL, stdout=log, stderr=log)
    wait_for(lambda: run("docker", "version"), "Docker Engine to start")
    for name in images:
        archive = Path(os.environ["KONTIKI_COMPOSE_IMAGES"], f"{name}.tar")
        run("docker", "import", "--change", "ENV PATH=/usr/sbin:/usr/bin:/bin", archive, f"example.test/{name}:12")


def start_cluster(namespaces: list[str]) -> None:
    run(os.environ["KONTIKI"], "up", "--detach", "--servers=1", "--data-dir", CLUSTER)
    os.environ["KUBECONFIG"] = str(CLUSTER / "kubeconfig")
    for namespace in namespaces:
        run(os.environ["KUBECTL"], "create", "namespace", namespace)
