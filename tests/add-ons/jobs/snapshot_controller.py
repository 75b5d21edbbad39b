"""The snapshot controller has the hostpath driver take a snapshot. A claim that is restored from it has the earlier data."""

from installation import Installation
from volumes import create_volume, delete_volume

SNAPSHOT = """
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshot
metadata: {{name: {name}, namespace: {namespace}}}
spec: {{volumeSnapshotClassName: csi-hostpath-snapclass, source: {{persistentVolumeClaimName: {name}}}}}
"""


def run(controller: Installation, round_number: int) -> None:
    name = f"data-{round_number}"
    restored = f"restored-{round_number}"
    create_volume(controller, name)
    controller.kubectl(f"exec {name} -- sh -c 'echo before >/data/file'")
    controller.apply(SNAPSHOT.format(name=name, namespace=controller.namespace))
    controller.wait_for_field(f"volumesnapshot {name}", ".status.readyToUse", "true")
    controller.kubectl(f"exec {name} -- sh -c 'echo after >/data/file'")

    create_volume(controller, restored, {"apiGroup": "snapshot.storage.k8s.io", "kind": "VolumeSnapshot", "name": name})
    controller.wait_for_output(f"exec {restored} -- cat /data/file", "before")

    controller.kubectl(f"delete volumesnapshot {name}")
    controller.wait_for_output("get volumesnapshotcontents --output name", "")
    delete_volume(controller, restored)
    delete_volume(controller, name)
