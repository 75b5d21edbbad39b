"""What happens to the cluster, and in which order."""

import random
import time

from testbed.cluster import SERVERS

# This machine is never switched off, so that a leak can show in its processes.
LONG_LIVED = SERVERS[0]
# Commands may fail while another event disturbs them, and are then repeated.
COMMANDS = ["deploy", "drain", "upgrade"]
POWER_EVENTS = ["reboot", "power_cut", "long_power_cut", "death"]
RECURRING = ["deploy", "deploy", "drain", "drain", "partition", "long_partition", "full_disk", *POWER_EVENTS]


def schedule(seed, n_rounds):
    """Every third round has two events, on different machines. The upgrade is early, because it restarts all processes."""
    dice, pending, rounds = random.Random(seed), [], []
    for number in range(n_rounds):
        names = ["upgrade"] if number == 1 else []
        while len(names) < (2 if number % 3 == 2 else 1):
            pending = pending or dice.sample(RECURRING, len(RECURRING))
            # Two deaths would need a recovery of the quorum, and two deployments share a folder.
            if (name := pending.pop()) not in names:
                names.append(name)
        machines, events = dice.sample(SERVERS, len(SERVERS)), []
        for name in sorted(names, key=lambda it: it not in POWER_EVENTS):
            machine = next(it for it in machines if it != LONG_LIVED or name not in POWER_EVENTS)
            machines.remove(machine)
            events.append(name if name in ["deploy", "upgrade"] else f"{name}:{machine}")
        rounds.append("+".join(events))
    return rounds


class Events:
    """Each method returns when its event is over. A long fault lasts until the operator is told of it."""

    def __init__(self, cluster, shop, on_call):
        self.cluster, self.on_call, self.deploy, self.reboot = cluster, on_call, shop.deploy, cluster.reboot

    def upgrade(self):
        # The same program with another hash.
        self.cluster.sh("cp $(command -v kontiki) new; echo >>new; kontiki upgrade ./new")

    def drain(self, machine):
        self.cluster.sh(f"kubectl drain {machine} --delete-emptydir-data --timeout 4m")
        if machine != LONG_LIVED:
            self.reboot(machine)
        self.cluster.wait_until_whole()
        self.cluster.sh(f"kubectl uncordon {machine}")

    def power_cut(self, machine):
        with self.cluster.without_power(machine):
            time.sleep(20)

    def long_power_cut(self, machine):
        with self.cluster.without_power(machine):
            self.on_call.wait_for_alarm(machine, ["NodeNotReady"])

    def partition(self, machine):
        # About as long as the lease of a standby volume.
        with self.cluster.isolated(machine):
            time.sleep(50)

    def long_partition(self, machine):
        with self.cluster.isolated(machine):
            self.on_call.wait_for_alarm(machine, ["NodeNotReady"])

    def full_disk(self, machine):
        with self.cluster.full_disk(machine):
            self.on_call.wait_for_alarm(machine, ["DiskFilling", "DiskPressure"])

    def death(self, machine):
        with self.cluster.destroyed(machine):
            self.on_call.retire(machine)
