"""Expands the compact pods of pods.yaml, updates.yaml and charts.yaml. The headers of the first two describe the form."""

import copy
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import yaml
from api import Api, Json
from cluster import Node
from images import REPOSITORY
from testbed.local import WORK
from testbed.waiting import retry_until

FINALIZER = "example.test/differential"
POD_KEYS = {
    "activeDeadlineSeconds", "automountServiceAccountToken", "dnsConfig", "dnsPolicy", "enableServiceLinks", "hostAliases", "hostIPC",
    "hostname", "hostnameOverride", "hostNetwork", "hostPID", "nodeSelector", "os", "priorityClassName", "readinessGates",
    "restartPolicy", "setHostnameAsFQDN", "shareProcessNamespace", "subdomain", "terminationGracePeriodSeconds",
}  # fmt: skip
VOLUMES: dict[str, Json] = {
    "configMap": {"configMap": {"name": "config"}},
    "emptyDir": {"emptyDir": {}},
    "memory": {"emptyDir": {"medium": "Memory"}},
    "scripts": {"configMap": {"name": "config", "defaultMode": 0o755}},
    "secret": {"secret": {"secretName": "secret"}},
}


def create_namespace(api: Api, node: Node) -> None:
    """Creates the node's namespace, with the objects that pods refer to."""
    path = f"namespaces/{node.namespace}"
    api.send("POST", "namespaces", {"metadata": {"name": node.namespace}})
    api.send("POST", f"{path}/configmaps", {"metadata": {"name": "config"}, "data": {"key": "value", "app.conf": "a=1\n", "1st": "x"}})
    api.send("POST", f"{path}/secrets", {"metadata": {"name": "secret"}, "stringData": {"key": "hidden", "tls.crt": "text\n"}})
    ports = [{"name": "http-alt", "port": 80}, {"name": "dns", "port": 53, "protocol": "UDP"}]
    api.send("POST", f"{path}/services", {"metadata": {"name": "my-web"}, "spec": {"ports": ports}})
    for name in ("serviceaccounts/default", "configmaps/kube-root-ca.crt"):
        retry_until(f"{name} exists", partial(api.get, f"{path}/{name}"))


def expand_variable(name: str, value: str | Json) -> Json:
    if isinstance(value, dict):
        return {"name": name, "valueFrom": value}
    if value.startswith(("metadata.", "spec.", "status.")):
        return expand_variable(name, {"fieldRef": {"fieldPath": value}})
    if value.startswith(("limits.", "requests.")):
        return expand_variable(name, {"resourceFieldRef": {"resource": value}})
    if value == "secret":
        return expand_variable(name, {"secretKeyRef": {"name": "secret", "key": "key"}})
    return {"name": name, "value": value}


def expand_mount(mount: str | Json) -> Json:
    if isinstance(mount, dict):
        return mount
    source, path, *options = mount.split(":")
    name, _, sub_path = source.partition("/")
    return {"name": name, "mountPath": path, "subPath": sub_path, "readOnly": options == ["ro"]}


def expand_probe(kind: str, probe: str | int | Json) -> Json:
    if isinstance(probe, dict):
        return {"periodSeconds": 2, "timeoutSeconds": 20} | probe
    name, slash, path = str(probe).partition("/")
    port = int(name) if name.isdigit() else name
    handler: Json = {"httpGet": {"port": port, "path": f"/{path}"}} if slash else {"tcpSocket": {"port": port}}
    if probe == "exec":
        handler = {"exec": {"command": ["true"]}}
    # The delay lets the program listen first.
    timing = {"initialDelaySeconds": 2, "periodSeconds": 10 if kind == "liveness" else 3, "failureThreshold": 10}
    return expand_probe(kind, handler | timing)


def expand_image(image: str) -> str:
    return image if "/" in image else f"{REPOSITORY}:{image}"


def expand_container(name: str, compact: Json, is_init: bool) -> Json:
    container: Json = {"name": name, "imagePullPolicy": "IfNotPresent"} | compact
    image, ports = container.get("image", "plain"), container.pop("ports", {})
    container["image"] = expand_image(image)
    if "run" in container:
        container["command"] = ["sh", "-c", container.pop("run")]
    elif "image" not in compact:
        exits = is_init and "restartPolicy" not in container
        container.setdefault("command", ["sleep", "0"] if exits else ["program", *map(str, ports.values())])
    container["ports"] = [{"name": port_name, "containerPort": port} for port_name, port in ports.items()]
    container["env"] = [expand_variable(*variable) for variable in container.get("env", {}).items()]
    container["volumeMounts"] = [expand_mount(mount) for mount in container.pop("mounts", ())]
    container["securityContext"] = container.pop("security", None)
    container["resources"] = {key: container.pop(key) for key in ("requests", "limits") if key in container}
    return container | {f"{kind}Probe": expand_probe(kind, probe) for kind, probe in container.pop("probes", {}).items()}


def expand_volume(name: str, volume: str | Json) -> Json:
    if isinstance(volume, dict):
        return {"name": name} | volume
    return {"name": name} | ({"hostPath": {"path": volume}} if volume.startswith("/") else VOLUMES[volume])


@dataclass(frozen=True)
class Update:
    """A strategic merge patch of a running pod."""

    # Empty, or a slash and the name of a subresource.
    subresource: str
    patch: Json

    @classmethod
    def parse(cls, kind: str, compact: Json, init_names: set[str]) -> "Update":
        def by_container(changes: Json) -> Json:
            spec: Json = {}
            for name, change in changes.items():
                spec.setdefault("initContainers" if name in init_names else "containers", []).append({"name": name} | change)
            return {"spec": spec}

        match kind:
            case "metadata" | "spec":
                return cls("", {kind: compact})
            case "images":
                return cls("", by_container({name: {"image": expand_image(image)} for name, image in compact.items()}))
            case "resize":
                return cls("/resize", by_container({name: {"resources": resources} for name, resources in compact.items()}))
            case "ephemeral":
                containers = [expand_container(name, it, is_init=False) for name, it in compact.items()]
                return cls("/ephemeralcontainers", {"spec": {"ephemeralContainers": containers}})
        raise ValueError(f"unknown kind of update {kind!r}")


@dataclass(frozen=True)
class Case:
    name: str
    spec: Json
    # The state in which the pod is compared.
    until: str
    records: bool
    # Matches the keys of facts that depend on timing.
    racy: str
    # The state in which the pod gets its updates, if it has any.
    update_when: str
    updates: list[Update]

    @classmethod
    def parse(cls, name: str, compact: Json) -> "Case":
        rest = copy.deepcopy(compact)
        until, records, racy = rest.pop("until", "ready"), rest.pop("record", False), rest.pop("racy", "")
        update_when = rest.pop("when", "ready")
        updates = [Update.parse(kind, it, set(rest.get("init", ()))) for kind, it in rest.pop("update", {}).items()]
        spec = {key: rest.pop(key) for key in POD_KEYS & rest.keys()}
        spec["securityContext"] = rest.pop("podSecurity", None)
        spec["volumes"] = [expand_volume(*volume) for volume in rest.pop("volumes", {}).items()]
        spec["initContainers"] = [expand_container(key, it, is_init=True) for key, it in rest.pop("init", {}).items()]
        containers = rest.pop("containers", None) or {"main": rest}
        spec["containers"] = [expand_container(key, it, is_init=False) for key, it in containers.items()]
        return cls(name, spec, until, records, racy, update_when, updates)

    def record_folder(self, node: Node) -> Path:
        return WORK / "records" / node.namespace / self.name

    def pod(self, node: Node) -> Json:
        spec: Json = copy.deepcopy(self.spec) | {"nodeName": node.name}
        if self.records:
            self.record_folder(node).mkdir(parents=True, exist_ok=True)
            self.record_folder(node).chmod(0o777)
            spec["volumes"].append(expand_volume("record", str(self.record_folder(node))))
            for container in spec["initContainers"] + spec["containers"]:
                container["volumeMounts"].append(expand_mount("record:/record"))
        # The finalizer keeps the last status readable.
        metadata = {"name": self.name, "labels": {"app": "a", "tier": "b"}, "finalizers": [FINALIZER]}
        return {"metadata": metadata | {"annotations": {"note": 'two\n"lines"'}}, "spec": spec}


def read(path: Path) -> list[Case]:
    return [Case.parse(name, compact) for name, compact in yaml.safe_load(path.read_text()).items() if not name.startswith(".")]
