"""Upgrades a busy cluster, takes it back, and upgrades it again. scripts/checks/upgrade describes the check."""

import argparse
import json
import time

from installation import end_on_failure, install
from shop import CLAIM, Shop
from testbed.cluster import NET, SERVERS
from testbed.disks import ServersWithDisks
from testbed.inbox import Inbox
from testbed.waiting import until
from usage import for_processes
from writers import ApiWriter, DatabaseWriter, wait_for_instances

KINDS = "namespaces,nodes,pv,pvc,deployments,services,ingresses,secrets,crds,clusters.postgresql.cnpg.io"
# Like any program with leader election, the operator exits if the API does not answer it for some seconds.
APPLICATION_PODS = "pods --all-namespaces --field-selector metadata.namespace!=cnpg-system,status.phase=Running"


class Machines(ServersWithDisks):
    def now(self):
        return time.time()


class Check:
    def __init__(self, cluster):
        self.cluster, self.inbox = cluster, Inbox(f"{NET}.1")
        install(cluster, self.inbox)
        self.database, self.api = DatabaseWriter(cluster), ApiWriter(cluster)
        self.shop = Shop(cluster)

    def inventory(self):
        """Returns what an upgrade must leave as it is."""
        sh = self.cluster.sh
        objects = json.loads(sh(f"kubectl get {KINDS} --all-namespaces -o json"))["items"]
        pods = json.loads(sh(f"kubectl get {APPLICATION_PODS} -o json"))["items"]
        return {
            *((it["kind"], it["metadata"]["name"], it["metadata"]["uid"]) for it in objects),
            *((pod["metadata"]["name"], it["containerID"]) for pod in pods for it in pod["status"]["containerStatuses"]),
            *((it["name"], it["node"], it["status"]) for it in self.shop.copies()),
            sh("kubectl -n kube-system get configmap kontiki-settings -o jsonpath={.data}"),
        }

    def wait_until_quiet(self):
        def is_quiet():
            latest = {it["id"]: it["status"] for it in self.inbox.messages[:]}
            return "firing" not in latest.values()

        self.shop.wait_until_healthy()
        wait_for_instances(self.cluster)
        until("all findings are reported as over", is_quiet, 600)

    def move_to(self, release, flags=""):
        """Upgrades with the newer of the two commands, as the manual says, and then gives the client the cluster's version."""
        cluster = self.cluster
        self.wait_until_quiet()
        before, n_messages = self.inventory(), len(self.inbox.messages)
        for client in [self.shop, self.database, self.api]:
            client.errors.clear()
        self.install_command(cluster.folder / "new/release")
        print(cluster.sh(f"kontiki upgrade {release}/*.tar.gz {flags}"))
        self.install_command(release)
        self.check_versions()
        self.shop.wait_until_healthy()
        n_heartbeats = len(self.inbox.heartbeats)
        until("another heartbeat arrives", lambda: len(self.inbox.heartbeats) > n_heartbeats)

        assert not self.shop.errors, f"requests to the site have failed: {self.shop.errors}"
        assert not self.database.errors, f"writes to the database have failed: {self.database.errors}"
        print(f"failed writes to the API: {self.api.errors}")
        assert not (missing := before - self.inventory()), f"these have changed or are gone: {missing}"
        assert not (messages := self.inbox.messages[n_messages:]), f"the upgrade has caused messages: {messages}"
        self.check_data()

    def install_command(self, release):
        self.cluster.sh(f"sudo sh {release}/install.sh {release}")

    def check_versions(self):
        expected = self.cluster.sh("kontiki --version")
        for machine in SERVERS:
            print_versions = for_processes("server|agent", "for pid in $pids; do /proc/$pid/exe --version; done")
            assert self.cluster.as_root(machine, print_versions) == 2 * expected

    def check_data(self):
        counts = f"{len(self.shop.visits)} visits, {self.database.check()} rows and {self.api.check()} objects"
        print(f"{time.strftime('%T')} {self.shop.check_rows(stated_s=0)} of {counts}")

    def work(self):
        """Uses what the other version has stored: the images, the standby, the project, the backups and the notifications."""
        cluster, start = self.cluster, time.monotonic()
        assert json.loads(cluster.sh(f"kontiki volume backups {CLAIM} --json"))["backups"], "the backups are gone"
        cluster.sh("kontiki backup verify")
        owner = next(it["node"] for it in self.shop.copies() if it["status"] == "Present")
        cluster.sh(f"kubectl drain {owner} --delete-emptydir-data --timeout 8m")
        self.shop.wait_until_running()
        assert not any(it["node"] == owner and it["status"] == "Present" for it in self.shop.copies()), "the volume has not moved"
        # Without its own copies, the drained node must pull the images that the cluster has stored.
        cluster.sh(f"kontiki image prune; kubectl uncordon {owner}")
        cluster.sh("kubectl rollout restart deployment/web; kubectl rollout status deployment/web --timeout 5m")
        self.shop.deploy()
        self.wait_until_quiet()
        self.shop.check_backups(start)
        self.shop.check_certificate()
        cluster.sh("kontiki notify test")
        assert any(it["status"] == "test" and it["time"] > start for it in self.inbox.messages), "the test message has not arrived"
        self.check_data()

    def check_refusal(self, release):
        sh = self.cluster.sh
        sh(f"kontiki config set keep-deleted-volumes=7d 'notify.to={self.inbox.url} teams+http://{NET}.1:9/'")
        sh("kontiki compose -p shop maintenance on")
        output = sh(f"! kontiki upgrade {release}/*.tar.gz --allow-downgrade 2>&1")
        print(output)
        for reason in ["keep-deleted-volumes", "Discord or Teams", "ingresses/shop/", "Nothing was changed"]:
            assert reason in output, f"the refusal does not mention {reason}"
        self.check_versions()
        sh(f"kontiki config set notify.to={self.inbox.url}; kontiki config unset keep-deleted-volumes")
        sh("kontiki compose -p shop maintenance off")


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--folder", required=True)
    cluster = Machines(parser.parse_args().folder)
    end_on_failure(cluster)
    old, new = cluster.folder / "release", cluster.folder / "new/release"
    check = Check(cluster)
    check.shop.check_backups(time.monotonic())

    print("== the upgrade")
    check.move_to(new)
    check.work()
    print("== the way back")
    check.check_refusal(old)
    check.move_to(old, "--allow-downgrade")
    check.work()
    print("== the second upgrade")
    check.move_to(new)
    check.work()
    for machine in SERVERS:
        cluster.assert_no_panic(machine)
    print("the upgrade, the way back and the second upgrade have passed")


main()
