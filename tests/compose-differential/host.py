"""The developer's machine: its Docker Engine, its cluster, and a neighbour on its LAN.

Everything runs in the namespaces of scripts/lib/namespaces.sh, and ends with them. The neighbour has a further network namespace.
"""

import ctypes
import os
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from testbed import local
from testbed.commands import kubectl, run
from testbed.local import WORK

# The addresses that scripts/isolate gives to the machine and to its router.
ADDRESS, NEIGHBOUR = "198.19.0.2", "198.19.0.1"
NEIGHBOUR_PORT = 9000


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
    local.prepare()
    # Both tools use the classic builder, whether or not the machine has buildx.
    os.environ["DOCKER_BUILDKIT"] = "0"
    start_neighbour()
    local.start_engine()
    for name in images:
        archive = Path(os.environ["KONTIKI_COMPOSE_IMAGES"], f"{name}.tar")
        run("docker", "import", "--change", "ENV PATH=/usr/sbin:/usr/bin:/bin", archive, f"example.test/{name}:12")


def start_cluster(namespaces: list[str]) -> None:
    local.start_cluster()
    for namespace in namespaces:
        kubectl("create", "namespace", namespace)
