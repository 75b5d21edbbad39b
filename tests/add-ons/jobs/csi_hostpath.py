"""The hostpath driver and its sidecars take a volume through its life."""

from installation import Installation
from volumes import create_volume, delete_volume


def run(driver: Installation, round_number: int) -> None:
    name = f"data-{round_number}"
    clone = f"clone-{round_number}"
    volume = create_volume(driver, name)
    driver.wait_for_field("volumeattachments", f'.items[?(@.spec.source.persistentVolumeName=="{volume}")].status.attached', "true")
    driver.kubectl(f"exec {name} -- sh -c 'echo {name} >/data/file'")

    create_volume(driver, clone, {"kind": "PersistentVolumeClaim", "name": name})
    driver.wait_for_output(f"exec {clone} -- cat /data/file", name)

    driver.kubectl(f"patch pvc {name} --patch 'spec: {{resources: {{requests: {{storage: 200Mi}}}}}}'")
    driver.wait_for_field(f"pvc {name}", ".status.capacity.storage", "200Mi")

    delete_volume(driver, clone)
    delete_volume(driver, name)
