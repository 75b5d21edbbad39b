"""Servers with ext4 disks of their own, which lose unsynced writes in a power cut."""

import fcntl
import os
import struct
from pathlib import Path

from testbed.commands import LONG_TIMEOUT_S, run
from testbed.servers import Servers
from testbed.waiting import until

# Where machine.sh mounts a machine's disk.
MOUNT = "/var/lib"
LOOP_MAJOR = 7
EXT4_IOC_SHUTDOWN = 0x8004587D
EXT4_GOING_FLAGS_NOLOGFLUSH = 2


def loop_device(mount: Path, image: Path) -> str:
    """Returns the name of the device at a mount point. Fails unless that is the image, so that no fault hits a disk of the host."""
    number = mount.stat().st_dev
    assert os.major(number) == LOOP_MAJOR, f"{image.name} is not mounted"
    device = Path(f"/sys/dev/block/{LOOP_MAJOR}:{os.minor(number)}").resolve()
    assert Path((device / "loop/backing_file").read_text().strip()).name == image.name
    return device.name


def fail_disk(mount: Path, image: Path) -> None:
    """Shuts the file system down without a flush. All further I/O fails, and only synced writes survive."""
    loop_device(mount, image)
    root = os.open(mount, os.O_RDONLY)
    try:
        fcntl.ioctl(root, EXT4_IOC_SHUTDOWN, struct.pack("I", EXT4_GOING_FLAGS_NOLOGFLUSH))
    finally:
        os.close(root)


def make_read_only(mount: Path, image: Path) -> None:
    """Reports an error to ext4, which then refuses writes. A plain remount fails while files are open for writing."""
    Path(f"/sys/fs/ext4/{loop_device(mount, image)}/trigger_fs_error").write_text("injected by a test")


def prepare_disk(image: Path, size: str) -> None:
    """Creates a sparse image, or repairs the file system of an existing one, as a boot would."""
    if image.exists():
        # A repair is reported by an exit status other than 0.
        run("e2fsck", "-y", image, check=False, timeout_s=LONG_TIMEOUT_S)
    else:
        run("mkfs.ext4", "-q", "-m", "0", "-e", "remount-ro", "-E", "lazy_journal_init=1", image, size)


class ServersWithDisks(Servers):
    def disk(self, machine: str) -> Path:
        return self.folder / f"{machine}.disk"

    def power_on(self, machine: str) -> None:
        prepare_disk(self.disk(machine), "16G")
        super().power_on(machine)

    def power_off(self, machine: str) -> None:
        """Only synced writes survive."""
        self.assert_no_panic(machine)
        run("ip", "link", "set", machine, "down")
        fail_disk(self.path(machine, MOUNT), self.disk(machine))
        super().power_off(machine)
        until("the kernel has released the disk", lambda: not run("losetup", "--associated", self.disk(machine)))

    def assert_no_panic(self, machine: str) -> None:
        # This runs outside the machine, which cannot start programs if its disk has failed.
        for log in self.path(machine, "/run/fake").glob("*.log"):
            assert not (lines := run("grep", "-A", "2", "panicked at", log, check=False)), lines
