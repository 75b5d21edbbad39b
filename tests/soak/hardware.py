"""Servers with disks that fill up and lose unsynced writes, clocks that jump, and services that are restarted."""

import fcntl
import os
import struct
import threading
import time
from collections import defaultdict
from contextlib import contextmanager

from cluster import NET, SERVERS, run, until
from servers import Servers

SERVICES = ["server", "agent"]
LOOP_MAJOR = 7
EXT4_IOC_SHUTDOWN = 0x8004587D
EXT4_GOING_FLAGS_NOLOGFLUSH = 2


class Hardware(Servers):
    def __init__(self, folder):
        self.offset_s = 0
        # Held while a machine's services are meant to be down.
        self.downtime = defaultdict(threading.Lock)
        super().__init__(folder)

    def disk(self, machine):
        return self.folder / f"{machine}.disk"

    def power_on(self, machine):
        if not self.disk(machine).exists():
            run(["mkfs.ext4", "-q", "-m", "0", self.disk(machine), "16G"])
        super().power_on(machine)
        self.as_root(machine, f"echo {self.folder}/clock.so >/etc/ld.so.preload")

    def power_off(self, machine):
        """The file system is shut down without a flush, so only what was synced is left."""
        self.assert_no_panic(machine)
        run(["ip", "link", "set", machine, "down"])
        root = os.open(f"/proc/{self.init_pids[machine]}/root/var/lib", os.O_RDONLY)
        assert os.major(os.fstat(root).st_dev) == LOOP_MAJOR
        fcntl.ioctl(root, EXT4_IOC_SHUTDOWN, struct.pack("I", EXT4_GOING_FLAGS_NOLOGFLUSH))
        os.close(root)
        super().power_off(machine)
        until("the kernel has released the disk", lambda: not run(["losetup", "--associated", self.disk(machine)]))

    @contextmanager
    def without_power(self, machine):
        with self.downtime[machine], self.switched_off(machine):
            yield

    def reboot(self, machine):
        with self.downtime[machine]:
            self.as_root(machine, "touch /run/fake/stopping")
            for service in reversed(SERVICES):
                self.systemctl(machine, "stop", service)
            self.as_root(machine, "findmnt -lnt btrfs -o TARGET | xargs -r sync -f; sync -f /var/lib")
            with self.switched_off(machine):
                pass

    @contextmanager
    def destroyed(self, machine):
        """A new machine then takes the name and the address."""
        with self.downtime[machine]:
            self.power_off(machine)
            self.disk(machine).unlink()
            yield
            self.power_on(machine)
            self.sh(f"""sudo sh install.sh {self.folder}/release; echo 'virtual-ip = "{NET}.9"' >server.toml""", machine=machine)
            self.join(machine, "server", "--config server.toml", "client")

    @contextmanager
    def full_disk(self, machine):
        # The call fails, but keeps what it has allocated.
        self.as_root(machine, "! fallocate --length 16G /var/lib/filler")
        yield
        self.as_root(machine, "rm /var/lib/filler")

    def now(self):
        return time.time() + self.offset_s

    def advance_clocks(self, days):
        """Only Kontiki's clocks move. The kernel, containerd, kubectl and the pods keep the real time."""
        self.offset_s += days * 86400
        with (self.folder / "clock-offset").open("r+b") as file:
            file.write(struct.pack("l", self.offset_s))

    def assert_no_panic(self, machine):
        assert not (lines := self.as_root(machine, "grep -A 2 'panicked at' /run/fake/*.log", check=False)), lines

    def restart_failed_services(self):
        """Does what `Restart=always` would."""
        for machine in SERVERS:
            if self.downtime[machine].acquire(blocking=False):
                for service in SERVICES:
                    unit = f"kontiki@{service}.service"
                    if "inactive" in self.as_root(machine, f"systemctl show {unit}"):
                        print(f"  {unit} of {machine} has exited:", self.as_root(machine, f"journalctl {unit} | tail -n 1").strip())
                        self.assert_no_panic(machine)
                        self.systemctl(machine, "restart", service)
                self.downtime[machine].release()
