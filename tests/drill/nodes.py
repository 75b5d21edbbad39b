"""The outages of what pods depend on: disks, clocks, cgroups, name servers, the connection table and the pod range."""

import json
import socket
import threading
from collections.abc import Callable
from pathlib import Path

from objects import deployment
from outage import Outage
from testbed.cluster import NET, SERVERS, Cluster
from testbed.commands import run
from testbed.waiting import until

RESTART_AGENT = "systemctl restart kontiki@agent.service"
# The machines share the kernel's clock, so this library moves it for each program instead. libfaketime hangs with jemalloc.
CLOCK_AHEAD = """
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
int clock_gettime(clockid_t id, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, id, time);
    if (result == 0 && id == CLOCK_REALTIME) time->tv_sec += 3600;
    return result;
}
"""
# The limit of the table belongs to the host, but each machine counts its own entries. They expire unless they are repeated.
FILL_CONNECTION_TABLE = """
import pathlib, socket, time
n_flows = int(pathlib.Path("/proc/sys/net/netfilter/nf_conntrack_max").read_text()) * 93 // 100
sender = socket.socket(type=socket.SOCK_DGRAM)
while pathlib.Path("/run/fill-table").exists():
    for number in range(n_flows):
        sender.sendto(b"", (f"127.9.{number >> 14}.1", 10000 + number % 16384))
    time.sleep(10)
"""


def on_machine(cluster: Cluster, machine: str, script: str) -> Callable[[], str]:
    return lambda: cluster.as_root(machine, script)


def run_on(cluster: Cluster, machine: str, namespace: str, script: str, container: dict[str, object] | None = None, replicas: int = 1) -> None:
    selector = {"kubernetes.io/hostname": machine}
    cluster.apply(namespace, deployment(script, container, replicas, nodeSelector=selector, terminationGracePeriodSeconds=1))
    cluster.sh(f"kubectl -n {namespace} rollout status --timeout 3m deployment/web")


def use_name_server(cluster: Cluster, machine: str, address: str) -> None:
    cluster.as_root(machine, f"rm -f /etc/resolv.conf; printf 'nameserver {address}\\nsearch lan\\n' >/etc/resolv.conf")


def await_taint(cluster: Cluster, machine: str, key: str) -> None:
    until(f"{machine} has the taint {key}", lambda: key in cluster.sh(f"kubectl get node {machine} -o jsonpath='{{.spec.taints}}'"))


def harmless(cluster: Cluster) -> None:
    """Starts a pod that asks for no outside name on a node without a working name server, and keeps that node's disk busy."""
    machine = SERVERS[0]
    use_name_server(cluster, machine, f"{NET}.2")
    lookups = "busybox nslookup kubernetes.default.svc.cluster.local.lan.; busybox nslookup missing.; busybox nslookup 192.0.2.99"
    run_on(cluster, machine, "harmless", f"while :; do {lookups}; dd if=/dev/zero of=/filler bs=1M count=20 conv=fsync; sleep 5; done")


def read_only_disk(cluster: Cluster, machine: str) -> Outage:
    # A file system with open files cannot be remounted, so a read-only mount covers it. A replica would not notice that
    # through its open files, and is restarted as it would be after its first failed write.
    restart = "systemctl restart kontiki@server.service" if machine in SERVERS else ":"

    def fail() -> None:
        cluster.as_root(machine, f"mount --rbind /var/lib/kontiki /var/lib/kontiki; mount -o remount,bind,ro /var/lib/kontiki; {restart}")
        await_taint(cluster, machine, "node.kontiki.io/disk-failing")

    repair = on_machine(cluster, machine, f"mount -o remount,bind,rw /var/lib/kontiki; {restart}")
    role = "server" if machine in SERVERS else "worker"
    return Outage(f"a {role}'s disk turns read-only", "DiskFailing", f"node/{machine}", "read-only", fail, repair)


def full_pod_range(cluster: Cluster, machine: str) -> Outage:
    def register_anew(pod_cidr: str | None) -> None:
        cluster.sh(f"kubectl drain {machine} --ignore-daemonsets --delete-emptydir-data")
        cluster.as_root(machine, "systemctl stop kontiki@agent.service")
        cluster.sh(f"kubectl delete node {machine}")
        if pod_cidr:
            node = {"apiVersion": "v1", "kind": "Node", "metadata": {"name": machine}, "spec": {"podCIDR": pod_cidr}}
            cluster.sh("kubectl create -f -", json.dumps(node))
        cluster.as_root(machine, RESTART_AGENT)

    def fill() -> None:
        # The wave `drained` leaves a site on this machine, whose pod would take one of the four addresses.
        cluster.sh("kubectl -n wiki delete ingress,service,deployment,pvc --all")
        register_anew("10.244.200.0/29")
        run_on(cluster, machine, "crowd", "sleep 1000000", replicas=4)
        await_taint(cluster, machine, "node.kontiki.io/pod-range-full")
        assert cluster.sh(f"kubectl get node {machine} -o jsonpath='{{.status.allocatable.pods}}'") == "4"

    return Outage("a node's pod range is full", "PodRangeFull", f"node/{machine}", "10.244.200.0/29", fill, lambda: register_anew(None))


def wrong_clock(cluster: Cluster, machine: str) -> Outage:
    library = Path(cluster.folder) / "clock-ahead.so"
    run("cc", "-shared", "-fPIC", "-o", str(library), "-x", "c", "-", stdin=CLOCK_AHEAD)
    set_ahead = on_machine(cluster, machine, f"echo {library} >/etc/ld.so.preload; {RESTART_AGENT}")
    correct = on_machine(cluster, machine, f"rm /etc/ld.so.preload; {RESTART_AGENT}")
    return Outage("a node's clock is an hour ahead", "ClockWrong", "clocks:cluster", machine, set_ahead, correct)


def no_memory_controller(cluster: Cluster, machine: str) -> Outage:
    # With cgroup v2, a file covers the list of controllers. With cgroup v1, an empty directory covers the controller's hierarchy.
    if Path("/sys/fs/cgroup/cgroup.controllers").exists():
        covered = "/sys/fs/cgroup/cgroup.controllers"
        prepare = f"sed s/memory// {covered} >/run/cover"
    else:
        covered = "/sys/fs/cgroup/memory"
        prepare = "mkdir /run/cover"

    def hide() -> None:
        cluster.as_root(machine, f"{prepare}; mount --bind /run/cover {covered}; {RESTART_AGENT}")
        await_taint(cluster, machine, "node.kontiki.io/cgroup-controller-missing")

    restore = on_machine(cluster, machine, f"umount {covered}; {RESTART_AGENT}")
    return Outage("a machine has no memory cgroup", "CgroupControllerMissing", "cgroups:cluster", machine, hide, restore)


def dead_name_server(cluster: Cluster, machines: list[str]) -> Outage:
    is_alive = threading.Event()

    def serve(server: socket.socket) -> None:
        while True:
            query, client = server.recvfrom(4096)
            question = query[12 : query.index(0, 12) + 5]
            if is_alive.is_set():
                # The response has no error and no records.
                server.sendto(query[:2] + b"\x81\x80\0\1\0\0\0\0\0\0" + question, client)

    def die() -> None:
        server = socket.socket(type=socket.SOCK_DGRAM)
        server.bind((f"{NET}.1", 53))
        is_alive.set()
        threading.Thread(target=serve, args=[server], daemon=True).start()
        for machine in machines:
            use_name_server(cluster, machine, f"{NET}.1")
            run_on(cluster, machine, f"lookups-{machine}", "while :; do busybox nslookup -type=a bank.example.; sleep 2; done")
        is_alive.clear()

    return Outage("the name server of two nodes is dead", "NameServersFailing", "dns:cluster", f"{NET}.1:53", die, is_alive.set)


def full_connection_table(cluster: Cluster, machine: str) -> Outage:
    script = Path(cluster.folder) / "fill-table.py"
    script.write_text(FILL_CONNECTION_TABLE)
    fill = on_machine(cluster, machine, f"touch /run/fill-table; python3 {script} </dev/null >/dev/null 2>&1 &")
    stop = on_machine(cluster, machine, "rm /run/fill-table")
    return Outage("a node's connection table is nearly full", "ConnectionTableFull", f"node/{machine}", "nf_conntrack_max", fill, stop)


def disks(cluster: Cluster) -> list[Outage]:
    harmless(cluster)
    follower = next(it for it in SERVERS[1:] if it != cluster.leader())
    return [full_pod_range(cluster, "worker-2"), read_only_disk(cluster, "worker-1"), read_only_disk(cluster, follower)]


def dependencies(cluster: Cluster) -> list[Outage]:
    return [
        dead_name_server(cluster, SERVERS[1:]),
        wrong_clock(cluster, "worker-1"),
        no_memory_controller(cluster, "worker-2"),
        full_connection_table(cluster, "worker-1"),
    ]
