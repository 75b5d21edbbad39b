"""Servers with disks that fail, fill up and lose unsynced writes, clocks that jump, and services that are restarted."""

import struct
import threading
import time
from collections import defaultdict
from contextlib import contextmanager

from testbed.cluster import NET, SERVERS
from testbed.disks import MOUNT, ServersWithDisks

SERVICES = ["server", "agent"]
REPLICA_DIR = "/var/lib/kontiki/server"


class Hardware(ServersWithDisks):
    def __init__(self, folder):
        self.offset_s = 0
        # Held while a machine's services are meant to be down.
        self.downtime = defaultdict(threading.Lock)
        super().__init__(folder)

    def power_on(self, machine):
        super().power_on(machine)
        self.as_root(machine, f"echo {self.folder}/clock.so >/etc/ld.so.preload")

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

    @contextmanager
    def sick_disk(self, machine, fault):
        """`fault` is a function of `testbed.disks`. The machine keeps running until a reboot repairs its disk."""
        with self.downtime[machine]:
            fault(self.path(machine, MOUNT), self.disk(machine))
            yield
            with self.switched_off(machine):
                pass

    @contextmanager
    def replica_put_back(self, machine):
        """On exit, the replica gets the files that it had on entry."""
        self.while_replica_is_stopped(machine, f"cp -a {REPLICA_DIR} {MOUNT}/older")
        yield
        self.while_replica_is_stopped(machine, f"rm -r {REPLICA_DIR}; mv {MOUNT}/older {REPLICA_DIR}")

    def while_replica_is_stopped(self, machine, script):
        with self.downtime[machine]:
            self.systemctl(machine, "stop", "server")
            self.as_root(machine, script)
            self.systemctl(machine, "restart", "server")
        self.wait_until_whole()

    def now(self):
        return time.time() + self.offset_s

    def advance_clocks(self, days):
        """Only Kontiki's clocks move. The kernel, containerd, kubectl and the pods keep the real time."""
        self.offset_s += days * 86400
        with (self.folder / "clock-offset").open("r+b") as file:
            file.write(struct.pack("l", self.offset_s))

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
