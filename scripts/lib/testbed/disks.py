"""Servers with ext4 disks of their own, which lose unsynced writes in a power cut."""

import fcntl
import os
import struct
from pathlib import Path

from testbed.commands import run
from testbed.servers import Servers
from testbed.waiting import until

LOOP_MAJOR = 7
EXT4_IOC_SHUTDOWN = 0x8004587D
EXT4_GOING_FLAGS_NOLOGFLUSH = 2


class ServersWithDisks(Servers):
    def disk(self, machine: str) -> Path:
        return self.folder / f"{machine}.disk"

    def power_on(self, machine: str) -> None:
        if not self.disk(machine).exists():
            run("mkfs.ext4", "-q", "-m", "0", self.disk(machine), "16G")
        super().power_on(machine)

    def power_off(self, machine: str) -> None:
        """Shuts the file system down without a flush, so that only synced writes survive."""
        self.assert_no_panic(machine)
        run("ip", "link", "set", machine, "down")
        root = os.open(f"/proc/{self.init_pids[machine]}/root/var/lib", os.O_RDONLY)
        assert os.major(os.fstat(root).st_dev) == LOOP_MAJOR
        fcntl.ioctl(root, EXT4_IOC_SHUTDOWN, struct.pack("I", EXT4_GOING_FLAGS_NOLOGFLUSH))
        os.close(root)
        super().power_off(machine)
        until("the kernel has released the disk", lambda: not run("losetup", "--associated", self.disk(machine)))

    def assert_no_panic(self, machine: str) -> None:
        assert not (lines := self.as_root(machine, "grep -A 2 'panicked at' /run/fake/*.log", check=False)), lines
