"""Runs one pod on one node, and returns flat facts about it, without what must differ between two nodes."""

import json
import re
import time

import processes
from api import Api, Json, has_condition, is_ready
from cluster import KUBELET_NODE, Node
from kubernetes.utils import parse_quantity
from processes import Facts
from specs import Case
from testbed.commands import Failure
from testbed.waiting import retry_until

# Nothing says when a node has written the last status and the last event of a state.
QUIET_SECONDS = 3
STATE_SECONDS = 90
# The kubelet records these if it mounts a volume before its watch has started, or after the pod's deletion.
RACY_EVENTS = r"failed to sync \w+ cache|object \S+ not registered"
PATTERNS = (
    (r"eyJ[\w-]+\.[\w-]+\.[\w-]+", "TOKEN"),
    (r"\.\.(\d{4}(_\d\d){5}\.|set_)\d+", "..VERSION"),
    (r"\d{4}-\d\d-\d\dT[\d:.]+(Z|[+-]\d\d:\d\d)", "TIME"),
    (r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", "UID"),
    (r"(docker|containerd)://[0-9a-f]{64}|[0-9a-f]{64}", "ID"),
    (r"kube-api-access-\w{5}", "kube-api-access"),
    (r"\b10\.244\.\d+\.\d+", "POD_IP"),
    (r"\b10\.96\.(?!0\.10?\b)\d+\.\d+", "SERVICE_IP"),
    (r"kube-(probe|lifecycle)/1\.\d+", r"kube-\1/VERSION"),
    (r"back-off \d+s", "back-off DELAY"),
    (r"used: \d+", "used: N"),
)


def normalize(text: str, node: Node) -> str:
    for old, new in ((node.namespace, "NAMESPACE"), (node.name, "NODE"), (node.address, "NODE_IP")):
        text = text.replace(old, new)
    for pattern, replacement in PATTERNS:
        text = re.sub(pattern, replacement, text)
    return text


def flatten(path: str, value: object) -> Facts:
    """Lists of conditions, containers and mounts are keyed by their types and names."""
    if isinstance(value, dict) and value:
        for key, item in value.items():
            if item is not None:
                yield from flatten(f"{path}.{key}", item)
    elif isinstance(value, list) and value and all(isinstance(it, dict) and ("type" in it or "name" in it) for it in value):
        keys = [item.get("mountPath") or item.get("type") or item["name"] for item in value]
        yield f"{path} order", keys
        for key, item in zip(keys, value, strict=True):
            yield from flatten(f"{path}[{key}]", item)
    else:
        yield path, value


def statuses(pod: Json) -> list[Json]:
    return pod["status"].get("initContainerStatuses", []) + pod["status"].get("containerStatuses", [])


def restore_users(before: Json, after: Json) -> None:
    """containerd reports an empty user if it cannot read a container, as during its removal. The user itself never changes."""
    users = {status["name"]: status.get("user", {}) for status in statuses(before)}
    for status in statuses(after):
        if status.get("user") == {}:
            status["user"] = users.get(status["name"], {})


class Observer:
    def __init__(self, api: Api, case: Case, node: Node) -> None:
        self.api, self.case, self.node = api, case, node
        self.path = f"namespaces/{node.namespace}/pods/{case.name}"

    def events(self) -> list[Json]:
        return self.api.get(f"namespaces/{self.node.namespace}/events?fieldSelector=involvedObject.name%3D{self.case.name}")["items"]

    def has_reached(self, pod: Json, state: str) -> bool:
        kind, _, argument = state.partition(" ")
        match kind:
            case "ready":
                return is_ready(pod)
            case "ended":
                is_running = has_condition(pod, "PodReadyToStartContainers") or any("running" in it["state"] for it in statuses(pod))
                return pod["status"]["phase"] in ("Succeeded", "Failed") and not is_running
            case "waiting":
                return any(it["state"].get("waiting", {}).get("reason") == argument for it in statuses(pod))
            case "restarted":
                return any(it["restartCount"] for it in statuses(pod))
            case "running":
                return pod["status"]["phase"] == "Running"
            case "initializing":
                return any("running" in it["state"] for it in pod["status"].get("initContainerStatuses", []))
            case "observed":
                return bool(pod["status"].get("observedGeneration") == pod["metadata"]["generation"])
            case "resized":
                containers = pod["spec"].get("initContainers", []) + pod["spec"]["containers"]
                is_applied = {it["name"]: it["resources"] for it in containers} == {it["name"]: it.get("resources") for it in statuses(pod)}
                return is_applied and not has_condition(pod, "PodResizeInProgress")
            case "ephemeral":
                return any(argument in it["state"] for it in pod["status"].get("ephemeralContainerStatuses", []))
            case "recorded":
                return (self.case.record_folder(self.node) / argument).exists()
            case "event":
                return bool(statuses(pod)) and any(it["reason"] == argument for it in self.events())
            case "deleted":
                return pod["metadata"].get("deletionGracePeriodSeconds") == 0
        raise ValueError(f"{self.case.name} waits for the unknown state {state!r}")

    def wait_until(self, states: str) -> Json:
        def reached() -> Json | None:
            pod = self.api.get(self.path)
            # A pod that has ended will reach no other state, so it is compared as it is.
            has_ended = states != "deleted" and self.has_reached(pod, "ended")
            if has_ended or all(self.has_reached(pod, state) for state in states.split(", ")):
                return pod
            raise Failure(json.dumps([pod["status"].get("message"), *(it["state"] for it in statuses(pod))]))

        return retry_until(f"the pod has the state {states!r}", reached, timeout_s=STATE_SECONDS)

    def event_facts(self, of_probes: bool) -> Facts:
        messages: dict[str, set[str]] = {}
        for event in (event for event in self.events() if (event["reason"] == "Unhealthy") == of_probes):
            if re.search(RACY_EVENTS, event.get("message", "")):
                continue
            source = event.get("source", {}).get("component")
            key = f"event {event['type']} {event['reason']} from {source} {event['involvedObject'].get('fieldPath', '')}"
            messages.setdefault(key.strip(), set()).add(normalize(event.get("message", ""), self.node))
        return ((key, sorted(texts)) for key, texts in messages.items())

    def container_facts(self, pod: Json) -> Facts:
        containers = {it["name"]: it for it in pod["spec"].get("initContainers", []) + pod["spec"]["containers"]}
        # By default, a volume in memory is as large as the node's allocatable memory, which depends on what the node reserves.
        memory = self.api.get(f"nodes/{self.node.name}")["status"]["allocatable"]["memory"]
        default_size = f"size={int(parse_quantity(memory)) // 1024}k"
        for status in (status for status in statuses(pod) if "running" in status["state"]):
            for key, value in processes.observe(status["containerID"], containers[status["name"]], pod["spec"]):
                yield f"[{status['name']}] {key}", str(value).replace(default_size, "size=ALLOCATABLE") if key.startswith("mount ") else value

    def recorded_facts(self) -> Facts:
        for file in self.case.record_folder(self.node).glob("*"):
            lines = file.read_bytes().decode().split("\n")[:-1]
            if file.name == "requests":
                yield from ((f"request {line.split()[1]}", line) for line in lines)
            else:
                yield f"recorded {file.name}", lines

    def update(self) -> None:
        self.wait_until(self.case.update_when)
        # A program that has just started may not handle its stop signal yet.
        time.sleep(QUIET_SECONDS)
        for update in self.case.updates:
            self.api.send("PATCH", f"{self.path}{update.subresource}", update.patch, patch_type="strategic-merge")

    def facts(self) -> Facts:
        self.api.send("POST", f"namespaces/{self.node.namespace}/pods?fieldValidation=Strict", self.case.pod(self.node))
        try:
            if self.case.updates:
                self.update()
            self.wait_until(self.case.until)
            time.sleep(QUIET_SECONDS)
            pod = self.wait_until(self.case.until)
            yield from flatten("status", pod["status"])
            yield from self.container_facts(pod)
            # Whether a probe fails while a healthy program starts or stops is a matter of timing.
            if self.case.until != "ready":
                yield from self.event_facts(of_probes=True)
        finally:
            self.api.send("DELETE", self.path)
        deleted = self.wait_until("deleted")
        if self.node == KUBELET_NODE:
            restore_users(pod, deleted)
        # A pod that has ended is deleted at once, so a later status would race with this read.
        if not self.has_reached(pod, "ended"):
            yield from flatten("last status", deleted["status"])
        time.sleep(QUIET_SECONDS)
        yield from self.event_facts(of_probes=False)
        yield from self.recorded_facts()


def observe(api: Api, case: Case, node: Node) -> dict[str, str]:
    """The key `failure` says why the facts are incomplete."""
    facts = {}
    try:
        for key, value in Observer(api, case, node).facts():
            if case.racy and re.search(case.racy, key):
                continue
            text = normalize(value, node) if isinstance(value, str) else value
            facts[normalize(key, node)] = normalize(json.dumps(text), node)
    except (Failure, OSError) as error:
        facts["failure"] = str(error)
    return facts
