"""Volumes of the CSI hostpath driver, for its own job and for that of the snapshot controller."""

import json

from installation import BUSYBOX, Installation

STORAGE_CLASS = """
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {{name: {namespace}}}
provisioner: hostpath.csi.k8s.io
allowVolumeExpansion: true
"""

CLAIM_WITH_POD = """
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{name: {name}, namespace: {namespace}}}
spec:
  storageClassName: {namespace}
  accessModes: [ReadWriteOnce]
  resources: {{requests: {{storage: 100Mi}}}}
  dataSource: {source}
---
apiVersion: v1
kind: Pod
metadata: {{name: {name}, namespace: {namespace}}}
spec:
  terminationGracePeriodSeconds: 1
  volumes: [{{name: data, persistentVolumeClaim: {{claimName: {name}}}}}]
  containers: [{{name: web, image: "{image}", command: [httpd, -f], volumeMounts: [{{name: data, mountPath: /data}}]}}]
"""


def create_volume(user: Installation, name: str, source: dict[str, str] | None = None) -> str:
    """Creates a claim, and a pod of the same name that mounts it at /data. Returns the name of the PersistentVolume."""
    # After a drain, the driver's one pod may be on another node, and the provisioner must not choose the old one.
    user.wait_for_rollout("statefulset/csi-hostpathplugin --namespace default")
    user.apply(STORAGE_CLASS.format(namespace=user.namespace))
    user.apply(CLAIM_WITH_POD.format(name=name, namespace=user.namespace, source=json.dumps(source), image=BUSYBOX))
    user.wait_for_condition(f"pod {name}", "Ready")
    return user.get(f"pvc {name}")["spec"]["volumeName"]


def delete_volume(user: Installation, name: str) -> None:
    """The driver only serves the node of its pod, so a volume must be gone before a drain moves that pod."""
    volume = user.get(f"pvc {name}")["spec"]["volumeName"]
    user.kubectl(f"delete pod,pvc {name}")
    user.wait_for_output(f"get pv {volume} --ignore-not-found --output name", "")
