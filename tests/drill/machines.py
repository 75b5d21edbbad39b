"""The outages of machines, of the network and of the backups' destination, in waves that do not disturb each other."""

import json

from objects import SERVE, claim, ingress, service, with_claim
from outage import Outage
from testbed.cluster import NET, SERVERS
from testbed.commands import run
from testbed.waiting import until

GRACE_PERIOD_S = 40


def stopped_replica(cluster, name, machine):
    def systemctl(verb):
        return lambda: cluster.as_root(machine, f"systemctl {verb} kontiki@server.service")

    return Outage(name, "ReplicaDown", f"replica/{machine}", machine, systemctl("stop"), systemctl("restart"))


def resources(cluster):
    def fill_disk():
        # Above the 5% at which the node would evict pods.
        used = "$(df --output=used /var/lib | tail -n 1)"
        script = f"mount -o remount,size=$(({used} + 800000))k /var/lib; fallocate -l 680M /var/lib/filler"
        cluster.as_root("worker-2", script)

    def free_disk():
        cluster.as_root("worker-2", "rm /var/lib/filler; mount -o remount,size=16g /var/lib")

    def fill_store():
        cluster.sh("kontiki config set store-quota=32")
        cluster.apply("hoard")
        for number in range(40):
            usage = json.loads(cluster.sh("kontiki status -o json"))["store"]
            if usage["sizeBytes"] > 0.85 * usage["quotaBytes"]:
                return
            cluster.sh(f"cat >filler; kubectl -n hoard create configmap c{number} --from-file filler", "x" * 1_000_000)

    # The agent would start containerd again, so the program is replaced by one that fails.
    break_runtime = 'pid=$(pidof containerd); readlink "/proc/$pid/exe" >/run/broken; mount --bind /bin/false "$(</run/broken)"; kill -KILL $pid'
    follower = next(it for it in SERVERS[1:] if it != cluster.leader())
    return [
        Outage("a node's disk is nearly full", "DiskFilling", "node/worker-2", "worker-2", fill_disk, free_disk),
        Outage(
            "the store is nearly full", "StoreFilling", "store:cluster", "store",
            fill_store, lambda: cluster.sh("kubectl delete namespace hoard; kontiki config unset store-quota"),
        ),
        Outage(
            "a container runtime does not start", "NodeNotReady", "node/worker-1", "runtime",
            lambda: cluster.as_root("worker-1", break_runtime), lambda: cluster.as_root("worker-1", 'umount --lazy "$(</run/broken)"'),
        ),
        stopped_replica(cluster, "a follower stops", follower),
    ]  # fmt: skip


def firewall(name, rules):
    """Adds a table to the switch, and deletes it."""
    table = f"table bridge {name} {{ chain in {{ type filter hook prerouting priority 0; {rules}; }}; }}"
    return lambda: run("nft", table), lambda: run("nft", f"delete table bridge {name}")


def network(cluster):
    def remount_backups(mode):
        def remount():
            for machine in SERVERS:
                cluster.as_root(machine, f"mount -o remount,bind,{mode} /mnt/backups")

        return remount

    partition = firewall("partition", f"ip saddr {NET}.21 ip daddr {NET}.22 drop; ip saddr {NET}.22 ip daddr {NET}.21 drop")
    return [
        Outage("two nodes lose each other", "PodNetworkBroken", "nodes:cluster", "worker-", *partition),
        Outage("the backups' folder turns read-only", "BackupFailed", "backups:cluster", "/mnt/backups", *map(remount_backups, ["ro", "rw"]), 60),
        stopped_replica(cluster, "the leader stops", cluster.leader()),
    ]


def provider():
    rules = firewall("provider", f"ether type 0x88b5 drop; arp saddr ip {{ 0.0.0.0, {NET}.10, {NET}.30 }} drop")
    return [Outage("the network does not let addresses move", "AddressUnreachable", "addresses:cluster", f"{NET}.10", *rules)]


def death(cluster):
    """A server dies with a replica, pods of a site, and a database. Retiring it brings the data back."""
    machine = SERVERS[2]
    anywhere = {"nodeSelector": {}}
    preferred = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [machine]}]}
    affinity = {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 100, "preference": preferred}]}}
    read = "kubectl -n db exec deployment/web -- cat /data/row"
    # The wave `dependencies` leaves a pod that can only run on this machine. Its loss would be an outage of its own.
    cluster.sh(f"kubectl delete namespace --ignore-not-found lookups-{machine}")

    def die():
        cluster.apply("db", claim(), with_claim(SERVE, affinity=affinity, **anywhere), service(), ingress("db.example.com"))
        cluster.sh("kubectl -n db rollout status deployment/web; kubectl -n db exec deployment/web -- sh -c 'echo 42 >/data/row'")
        assert machine in cluster.sh("kubectl -n db get pods -o wide")
        cluster.sh("kontiki volume backup db/data")
        run("kill", "-KILL", cluster.init_pids[machine])

    def retire():
        print(cluster.sh(f"kontiki retire {machine} --yes"))
        until("the row is back", lambda: cluster.sh(read, check=False) == "42\n")

    return [Outage("a machine dies", "NodeNotReady", f"node/{machine}", f"kontiki retire {machine}", die, retire, GRACE_PERIOD_S)]
