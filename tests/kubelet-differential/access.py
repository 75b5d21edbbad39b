"""Checks that the control plane keeps a kubelet's node ready, and reaches its pods."""

import os
import re
import urllib.request
from collections.abc import Callable
from functools import partial

import specs
from api import Api, is_ready
from cluster import KUBELET_NODE, NODES, Node
from testbed.commands import Failure, kubectl
from testbed.local import LOGS, start_process
from testbed.waiting import attempts, retry_until

GRACE_PERIOD_SECONDS = 40
POD = "access"


def expect(expected: str, output: str) -> None:
    if expected not in output:
        raise Failure(f"expected {expected!r}, got {output[:200]!r}")


def is_pod_ready(api: Api, node: Node) -> bool:
    return is_ready(api.get(f"namespaces/{node.namespace}/pods/{POD}"))


def logs(node: Node) -> None:
    expect("first line\n", kubectl("-n", node.namespace, "logs", POD))


def exec_with_stdin(node: Node) -> None:
    # `wc` prints only after stdin has been closed.
    expect("300000", kubectl("-n", node.namespace, "exec", "-i", POD, "--", "wc", "-c", stdin="x" * 300_000))


def port_forward(node: Node) -> None:
    name = f"port-forward-{node.name}"
    process = start_process(name, os.environ["KUBECTL"], "-n", node.namespace, "port-forward", POD, ":8080")
    try:
        address = retry_until("kubectl listens", lambda: re.search(r"127\.0\.0\.1:\d+", (LOGS / f"{name}.log").read_text()), timeout_s=20)
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{address[0]}", timeout=20) as response:
            expect("body", response.read().decode())
    except OSError as error:
        raise Failure(str(error)) from error
    finally:
        process.kill()
        process.wait()


def node_proxy(node: Node) -> None:
    expect(f'"{node.name}"', kubectl("get", "--raw", f"/api/v1/nodes/{node.name}/proxy/stats/summary"))


def top(node: Node) -> None:
    # A rate needs two samples.
    retry_until("the node has metrics", lambda: re.search(r"\d+m .*\d+Mi", kubectl("top", "node", node.name)), timeout_s=60)
    retry_until("the pod has metrics", lambda: re.search(r"\d+m .*\d+Mi", kubectl("-n", node.namespace, "top", "pod", POD)), timeout_s=60)


def stays_ready(api: Api) -> None:
    """An idle kubelet renews only its Lease, so this has to take longer than the grace period."""
    for _ in attempts(GRACE_PERIOD_SECONDS + 15):
        if not is_ready(api.get(f"nodes/{KUBELET_NODE.name}")):
            raise Failure("the node is not ready")


def passes(name: str, check: Callable[[], None]) -> bool:
    try:
        check()
    except Failure as error:
        print(f"FAILED {name}: {error}")
        return False
    print(f"ok     {name}")
    return True


def check(api: Api) -> bool:
    """Also runs the checks on the agent's node, which tells a broken check from a broken feature."""
    case = specs.Case.parse(POD, {"run": "echo first line; exec program 8080", "probes": {"readiness": "8080/"}})
    for node in NODES:
        api.send("POST", f"namespaces/{node.namespace}/pods", case.pod(node))
    for node in NODES:
        retry_until(f"the pod on {node.name} is ready", partial(is_pod_ready, api, node))
    results = [passes(f"{KUBELET_NODE.name} stays ready", lambda: stays_ready(api))]
    for node in NODES:
        for function in (logs, exec_with_stdin, port_forward, node_proxy, top):
            results.append(passes(f"{node.name} {function.__name__}", partial(function, node)))
    return all(results)
