"""Takes CSI volumes through their life on a node, and describes the calls that their driver gets and the status of their claims."""

import json
import re
import sys
from dataclasses import dataclass
from pathlib import Path

from api import is_ready
from cluster import AGENT_NODE, KUBELET_NODE
from images import REPOSITORY
from testbed.commands import Failure, kubectl
from testbed.local import WORK, start_process
from testbed.waiting import retry_until

# `full` has each node capability of the specification.
DRIVERS = {"bare": "", "staging": "1,3", "full": "1,2,3,4,5,6"}
GENERATED = re.compile(r"\w{64}|\w{8}(-\w{4}){3}-\w{12}|on-(agent|kubelet)")


@dataclass(frozen=True)
class Case:
    name: str
    driver: str
    # An inline volume has none.
    modes: tuple[str, ...] = ("ReadWriteOnce",)
    fail: str = ""
    is_read_only: bool = False
    expands: bool = False
    is_measured: bool = False


CASES = (
    Case("csi-measured", "full", is_measured=True),
    Case("csi-expanded", "full", expands=True),
    Case("csi-failed-expansion", "staging", expands=True, fail="NodeExpandVolume=INTERNAL"),
    Case("csi-bare", "bare"),
    Case("csi-inline", "staging", modes=()),
    Case("csi-inline-full", "full", modes=()),
    Case("csi-read-only", "full", modes=("ReadOnlyMany",), is_read_only=True),
    Case("csi-two-modes", "staging", modes=("ReadWriteOnce", "ReadOnlyMany")),
    Case("csi-many", "staging", modes=("ReadWriteMany",)),
    Case("csi-one-pod", "staging", modes=("ReadWriteOncePod",)),
    Case("csi-one-pod-full", "full", modes=("ReadWriteOncePod",)),
    Case("csi-failed-stage", "staging", fail="NodeStageVolume=DEADLINE_EXCEEDED"),
    Case("csi-failed-publish", "staging", fail="NodePublishVolume=ABORTED"),
    Case("csi-failed-unpublish", "staging", fail="NodeUnpublishVolume=INTERNAL"),
    Case("csi-failed-unstage", "staging", fail="NodeUnstageVolume=INTERNAL"),
)


def start_drivers(enter_kubelet):
    spec = {"attachRequired": False, "podInfoOnMount": True, "volumeLifecycleModes": ["Persistent", "Ephemeral"]}
    objects = [{"kind": "CSIDriver", "metadata": {"name": name}, "spec": spec} for name in DRIVERS]
    objects.append({"kind": "StorageClass", "metadata": {"name": "disks"}, "provisioner": "none", "allowVolumeExpansion": True})
    kubectl("create", "-f", "-", stdin="".join(json.dumps({"apiVersion": "storage.k8s.io/v1"} | it) for it in objects))
    kubectl("create", "secret", "generic", "disks", "--from-literal=key=value")
    for node, enter in ((KUBELET_NODE, enter_kubelet), (AGENT_NODE, [])):
        (WORK / node.name).mkdir()
        command = [sys.executable, "-B", Path(__file__).with_name("csi_driver.py"), WORK / node.name]
        start_process(f"csi-{node.name}", *enter, *command, *map("=".join, DRIVERS.items()))
    registered = ("get", "csinodes", "-o", "jsonpath={..drivers[*].name}")
    retry_until("the drivers have registered", lambda: len(kubectl(*registered).split()) == 2 * len(DRIVERS))


class Volume:
    def __init__(self, api, case, node):
        self.api, self.case, self.node = api, case, node
        self.name, self.scope = f"{case.name}-{node.namespace}", f"namespaces/{node.namespace}"

    def create(self):
        """Returns the source for a pod."""
        case = self.case
        source = {"driver": case.driver, "fsType": "ext4", "volumeAttributes": {"case": case.name, "fail": case.fail}}
        if not case.modes:
            return {"csi": source}
        source |= {f"node{step}SecretRef": {"namespace": "default", "name": "disks"} for step in ("Stage", "Publish", "Expand")}
        common, size = {"accessModes": case.modes, "storageClassName": "disks"}, {"storage": "1Gi"}
        spec = common | {"capacity": size, "mountOptions": ["noatime", "nodev"], "csi": source | {"volumeHandle": self.name}}
        self.api.send("POST", "persistentvolumes", {"metadata": {"name": self.name}, "spec": spec})
        spec = common | {"resources": {"requests": size}, "volumeName": self.name}
        self.api.send("POST", f"{self.scope}/persistentvolumeclaims", {"metadata": {"name": case.name}, "spec": spec})
        return {"persistentVolumeClaim": {"claimName": case.name, "readOnly": case.is_read_only}}

    def expand(self):
        """Makes the writes of the resizer sidecar, and returns the claim's status when the node is done."""
        claim, size = f"{self.scope}/persistentvolumeclaims/{self.case.name}", {"storage": "2Gi"}
        self.api.send("PATCH", claim, {"spec": {"resources": {"requests": size}}})
        status = {"allocatedResources": size, "allocatedResourceStatuses": {"storage": "ControllerResizeInProgress"}}
        self.api.send("PATCH", f"{claim}/status", {"status": status | {"conditions": [{"type": "Resizing", "status": "True"}]}})
        self.api.send("PATCH", f"persistentvolumes/{self.name}", {"spec": {"capacity": size}})
        status = {"allocatedResourceStatuses": {"storage": "NodeResizePending"}}
        self.api.send("PATCH", f"{claim}/status", {"status": status | {"conditions": [{"type": "FileSystemResizePending", "status": "True"}]}})
        # A kubelet only looks at the claim when it syncs the pod.
        self.api.send("PATCH", f"{self.scope}/pods/{self.case.name}", {"metadata": {"annotations": {"sync": "now"}}})
        retry_until("the volume is expanded", lambda: self.api.get(claim)["status"]["capacity"] == size)
        return self.api.get(claim)["status"]

    def usage(self):
        pods = self.api.get(f"nodes/{self.node.name}/proxy/stats/summary")["pods"]
        volumes = (it for pod in pods if pod["podRef"]["name"] == self.case.name for it in pod.get("volume", ()))
        return next((it | {"time": ""} for it in volumes if it["name"] == "data"), None)

    def calls(self):
        calls = [json.loads(line) for line in (WORK / self.node.name / "calls").read_text().split("\n")[:-1]]
        own = {it["request"]["volume_id"] for it in calls if it["request"].get("volume_context.case") == self.case.name}
        return [it for it in calls if it["request"]["volume_id"] in own]

    def order(self):
        return [f"{it['method']} {it['code']}" for it in self.calls() if it["method"] != "NodeGetVolumeStats"]

    def use(self):
        case, pod = self.case, f"{self.scope}/pods/{self.case.name}"
        container = {"name": "main", "image": f"{REPOSITORY}:plain", "command": ["sleep", "600"]}
        spec = {
            "nodeName": self.node.name,
            "terminationGracePeriodSeconds": 1,
            "securityContext": {"fsGroup": 2000},
            "containers": [container | {"volumeMounts": [{"name": "data", "mountPath": "/data"}]}],
            "volumes": [{"name": "data"} | self.create()],
        }
        self.api.send("POST", f"{self.scope}/pods", {"metadata": {"name": case.name}, "spec": spec})
        retry_until("the pod is ready", lambda: is_ready(self.api.get(pod)))
        started = self.order()
        facts = {"calls before the start": started}
        facts["group of the files"] = (WORK / self.node.name / self.calls()[0]["request"]["volume_id"]).stat().st_gid
        if case.expands:
            facts["claim"] = self.expand()
        if case.is_measured:
            facts["usage"] = retry_until("the node reports the volume's usage", self.usage, timeout_s=240, interval_s=5)
        self.api.send("DELETE", pod)
        last = "NodeUnstageVolume OK" if "NodeStageVolume OK" in started else "NodeUnpublishVolume OK"
        retry_until(f"the driver has recorded {last}", lambda: last in self.order())
        facts["calls after the start"] = self.order()[len(started) :]
        for call in self.calls():
            if case.is_measured or call["method"] != "NodeGetVolumeStats":
                facts |= {f"{call['method']}.{path}": value for path, value in call["request"].items()}
        return facts


def observe(api, case, node):
    try:
        return {key: GENERATED.sub("*", json.dumps(value, sort_keys=True)) for key, value in Volume(api, case, node).use().items()}
    except Failure as error:
        return {"failure": str(error)}
