"""What happens to the cluster, and in which order."""

import random
import time

from colleague import deploy_as_colleague
from testbed import disks
from testbed.cluster import SERVERS
from testbed.waiting import until

# This machine is never switched off, so that a leak can show in its processes.
LONG_LIVED = SERVERS[0]
# Commands may fail while another event disturbs them, and are then repeated.
COMMANDS = ["deploy", "colleague_deploys", "drain", "upgrade"]
# These restart the machine's processes.
RESTARTS = ["reboot", "power_cut", "long_power_cut", "death", "failing_disk", "read_only_disk", "replica_put_back"]
WITHOUT_MACHINE = ["deploy", "colleague_deploys", "upgrade", "mistaken_deletion"]
# The manual demands that the other replicas run while one is put back, and that claims are restored before the next deployment.
SOLITARY = ["replica_put_back", "mistaken_deletion"]
RECURRING = ["deploy", "colleague_deploys", "drain", "drain", "partition", "long_partition", "full_disk", "mistaken_deletion", *RESTARTS]


def can_coincide(first, second):
    # Two deaths would need a recovery of the quorum, and one person's deployments share a folder.
    return first != second and first not in SOLITARY and second not in SOLITARY


def schedule(seed, n_rounds):
    """Every third round has two events if they can coincide. The upgrade is early, because it restarts all processes."""
    dice, pending, rounds = random.Random(seed), [], []
    for number in range(n_rounds):
        if len(pending) < 2:
            pending += dice.sample(RECURRING, len(RECURRING))
        names = ["upgrade"] if number == 1 else [pending.pop(0)]
        if number % 3 == 2 and can_coincide(names[0], pending[0]):
            names.append(pending.pop(0))
        machines, events = dice.sample(SERVERS, len(SERVERS)), []
        for name in sorted(names, key=lambda it: it not in RESTARTS):
            machine = next(it for it in machines if it != LONG_LIVED or name not in RESTARTS)
            machines.remove(machine)
            events.append(name if name in WITHOUT_MACHINE else f"{name}:{machine}")
        rounds.append("+".join(events))
    return rounds


class Events:
    """Each method returns when its event is over. A long fault lasts until the operator is told of it."""

    def __init__(self, cluster, shop, on_call):
        self.cluster, self.shop, self.on_call = cluster, shop, on_call
        self.deploy, self.reboot = shop.deploy, cluster.reboot

    def colleague_deploys(self):
        deploy_as_colleague(self.cluster, self.shop)

    def mistaken_deletion(self):
        self.cluster.sh("kubectl delete namespace shop --timeout 5m")
        self.on_call.restore_namespace("shop")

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

    def failing_disk(self, machine):
        with self.cluster.sick_disk(machine, disks.fail_disk):
            self.on_call.wait_for_alarm(machine, ["DiskFailing", "NodeNotReady"])

    def read_only_disk(self, machine):
        with self.cluster.sick_disk(machine, disks.make_read_only):
            self.on_call.wait_for_alarm(machine, ["DiskFailing", "NodeNotReady"])

    def replica_put_back(self, machine):
        """The replica forgets a whole release, and must get it again from the others."""
        with self.cluster.replica_put_back(machine):
            self.deploy()
        generation = "kubectl -n shop get deployment web -o jsonpath={.metadata.generation}"
        from_replica = f"sudo {generation} --kubeconfig /var/lib/kontiki/server/kubeconfig --context kontiki-{machine}"
        assert self.cluster.sh(from_replica, machine=machine) == self.cluster.sh(generation)
        until("all replicas count", lambda: "3 of 3 up, 1 may fail" in self.cluster.sh("kontiki status", check=False))

    def death(self, machine):
        with self.cluster.destroyed(machine):
            self.on_call.retire(machine)
