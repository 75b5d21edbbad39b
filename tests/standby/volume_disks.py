"""Servers that keep their volumes on a second disk, which can fail while the agent and the replica keep running."""

import os
from pathlib import Path

from testbed import disks
from testbed.cluster import SERVERS
from testbed.commands import run
from testbed.postgres import VOLUMES
from testbed.servers import Servers
from testbed.waiting import until

MOUNT = "/mnt/volume-disk"
# The image is sparse. The disk must hold an orphan and a new standby at the same time.
DISK_SIZE = "32G"


class ServersWithVolumeDisks(Servers):
    def disk(self, machine: str) -> Path:
        return self.folder / f"{machine}.volume-disk"

    def power_on(self, machine: str) -> None:
        """Also repairs the disk, so a reboot ends each fault of the disk."""
        super().power_on(machine)
        if machine not in SERVERS:
            return
        disk = self.disk(machine)
        disks.prepare_disk(disk, DISK_SIZE)
        self.as_root(
            machine,
            f"""mkdir -p {MOUNT} {VOLUMES}
            mount -o loop,noinit_itable {disk} {MOUNT}
            mkdir -p {MOUNT}/volumes
            mount --bind {MOUNT}/volumes {VOLUMES}""",
        )

    def power_off(self, machine: str) -> None:
        super().power_off(machine)
        until("the kernel has released the disk", lambda: not run("losetup", "--associated", self.disk(machine)))

    def fail_disk(self, machine: str) -> None:
        disks.fail_disk(self.path(machine, MOUNT), self.disk(machine))

    def make_disk_read_only(self, machine: str) -> None:
        disks.make_read_only(self.path(machine, MOUNT), self.disk(machine))

    def fill_disk(self, machine: str) -> Path:
        """Leaves one MiB free, and returns the file that takes the space."""
        disks.loop_device(self.path(machine, MOUNT), self.disk(machine))
        filler = self.path(machine, f"{MOUNT}/filler")
        space = os.statvfs(filler.parent)
        run("fallocate", "--length", space.f_bavail * space.f_frsize - (1 << 20), filler)
        return filler
