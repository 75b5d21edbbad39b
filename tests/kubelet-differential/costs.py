"""Measures what pods cost on each node: the time and CPU of a start, and the memory with 30 idle pods.

CPU is that of the test's cgroup, which includes short-lived programs such as runc, without the replica, this process and the other node's daemons.
Memory is the PSS of the node's daemons and shims, without pods. The agent's node also serves DNS and an Ingress; the kubelet's has no kube-proxy or CoreDNS.
"""

import http.client
import os
import statistics
import time
from collections import Counter
from pathlib import Path

import cluster
import images
from api import Api, Json, is_ready
from cluster import AGENT_NODE, NODES, Node
from testbed.commands import kubectl
from testbed.waiting import retry_until

SINGLE_STARTS = 8
IDLE_PODS = 30
# Garbage collectors and allocators return memory some time after the starts.
SETTLING_SECONDS = 30
POLL_SECONDS = 0.02
PORT = 8080


def arguments(process: Path) -> list[str]:
    try:
        return (process / "cmdline").read_text().split("\0")
    except OSError:
        return [""]


def programs(*prefixes: str) -> list[Path]:
    return [it for it in Path("/proc").glob("[0-9]*") if Path(arguments(it)[0]).name.startswith(prefixes)]


def replicas() -> list[Path]:
    return [it for it in programs(Path(os.environ["KONTIKI"]).name) if "server" in arguments(it)[:2]]


def daemons(node: Node) -> list[Path]:
    """The agent's node is in this process's network namespace, and the kubelet's is in another."""
    own = Path("/proc/self/ns/net").readlink()
    found = set(programs(Path(os.environ["KONTIKI"]).name, "kontiki", "kubelet", "containerd", "dockerd")) - set(replicas())
    return [it for it in found if ((it / "ns/net").readlink() == own) == (node == AGENT_NODE)]


def cpu_seconds(node: Node) -> float:
    """A counter of the CPU time that is charged to a node."""
    unified = Path("/sys/fs/cgroup/cpu.stat")
    total = int(unified.read_text().split()[1]) / 1e6 if unified.exists() else int(Path("/sys/fs/cgroup/cpuacct/cpuacct.usage").read_text()) / 1e9
    others = [Path("/proc/self"), *replicas(), *(it for other in NODES if other != node for it in daemons(other))]
    ticks = sum(int(field) for it in others for field in (it / "stat").read_text().rpartition(") ")[2].split()[11:13])
    return total - ticks / os.sysconf("SC_CLK_TCK")


def memory_megabytes(node: Node) -> Counter[str]:
    """The agent shares its binary with the replica here, so all of its resident memory counts, and only the private memory of its traffic process."""
    kilobytes: Counter[str] = Counter()
    for process in daemons(node):
        lines = (line.split() for line in (process / "smaps_rollup").read_text().splitlines()[1:])
        sizes = {name.rstrip(":"): int(size) for name, size, _ in lines}
        program, command = Path(arguments(process)[0]).name, arguments(process)[1]
        if command == "agent":
            kilobytes[command] += sizes["Rss"]
        elif command == "traffic":
            kilobytes[command] += sizes["Private_Clean"] + sizes["Private_Dirty"]
        else:
            kilobytes[program] += sizes["Pss"]
    return Counter({name: round(size * 1024 / 1e6) for name, size in kilobytes.items()})


def create_pod(api: Api, node: Node, name: str) -> str:
    container = {"name": "main", "image": f"{images.REPOSITORY}:plain", "args": ["program", str(PORT)]}
    spec = {"nodeName": node.name, "terminationGracePeriodSeconds": 1, "containers": [container]}
    api.send("POST", f"namespaces/{node.namespace}/pods", {"metadata": {"name": name}, "spec": spec})
    return f"namespaces/{node.namespace}/pods/{name}"


def answers(pod: Json) -> bool:
    if not is_ready(pod):
        return False
    connection = http.client.HTTPConnection(pod["status"]["podIP"], PORT, timeout=1)
    try:
        connection.request("GET", "/")
        return connection.getresponse().status == http.HTTPStatus.OK
    except (OSError, http.client.HTTPException):
        return False
    finally:
        connection.close()


def delete_pods(api: Api, node: Node) -> None:
    pods = f"namespaces/{node.namespace}/pods"
    api.send("DELETE", pods)
    retry_until("the pods are gone", lambda: not api.get(pods)["items"])


def start_one(api: Api, node: Node) -> tuple[float, float]:
    """The seconds until a pod is ready and answers, and the CPU seconds until then."""
    cpu_before, began = cpu_seconds(node), time.monotonic()
    path = create_pod(api, node, "single")
    retry_until("the pod answers", lambda: answers(api.get(path)), interval_s=POLL_SECONDS)
    costs = time.monotonic() - began, cpu_seconds(node) - cpu_before
    delete_pods(api, node)
    return costs


def idle_memory(api: Api, node: Node) -> Counter[str]:
    for n in range(IDLE_PODS):
        create_pod(api, node, f"idle-{n}")
    retry_until("all pods are ready", lambda: all(map(is_ready, api.get(f"namespaces/{node.namespace}/pods")["items"])))
    time.sleep(SETTLING_SECONDS)
    memory = memory_megabytes(node)
    delete_pods(api, node)
    return memory


def report(api: Api) -> None:
    cluster.route_to_kubelets_pods(api)
    kubectl("create", "ingress", "web", "--rule=web.test/*=kubernetes:443")
    # The first start also unpacks the images.
    rounds = [[start_one(api, node) for node in NODES] for _ in range(SINGLE_STARTS + 1)][1:]
    for idx, node in enumerate(NODES):
        seconds, cpu = (statistics.median(it[idx][part] for it in rounds) for part in (0, 1))
        memory = idle_memory(api, node)
        parts = ", ".join(f"{name} {size}" for name, size in memory.most_common())
        print(f"{node.name}: a start takes {seconds:.2f} s and {cpu * 1000:.0f} ms of CPU; {memory.total()} MB with {IDLE_PODS} pods ({parts})")
