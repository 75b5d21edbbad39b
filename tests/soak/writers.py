"""Clients that keep writing to the API and to a database of CloudNativePG, and remember what was acknowledged."""

import itertools
import threading
import time
from pathlib import Path

from installation import DOCKER_HUB
from testbed.cluster import NET
from testbed.commands import Failure, run
from testbed.page import read_steps
from testbed.postgres import BIN
from testbed.waiting import retry_until, until

NODE_PORT = 30432


class Writer:
    """A subclass stores a number with `write`, and returns all stored numbers from `read`."""

    def __init__(self):
        self.acknowledged, self.errors = [], []
        threading.Thread(target=self.keep_writing, daemon=True).start()

    def keep_writing(self):
        for number in itertools.count():
            try:
                self.write(number)
                self.acknowledged.append(number)
            except Failure as error:
                self.errors.append(f"{time.strftime('%T')} {str(error).splitlines()[-1]}")
            time.sleep(2)

    def check(self):
        """Returns how many writes were acknowledged."""
        n_earlier = len(self.acknowledged)
        until(f"{type(self).__name__} can write", lambda: len(self.acknowledged) > n_earlier)
        acknowledged = set(self.acknowledged)
        lost = acknowledged - set(map(int, retry_until("the writes can be read", self.read).split()))
        assert not lost, f"{type(self).__name__} has lost the writes {sorted(lost)}"
        return len(acknowledged)


class ApiWriter(Writer):
    def __init__(self, cluster):
        self.cluster = cluster
        cluster.apply("writes")
        super().__init__()

    def write(self, number):
        self.cluster.sh(f"kubectl -n writes --request-timeout 20s create configmap {number}")

    def read(self):
        return self.cluster.sh("kubectl -n writes get configmaps -o name | sed -n 's|^configmap/\\([0-9]*\\)$|\\1|p'")


class DatabaseWriter(Writer):
    def __init__(self, cluster):
        install_operator(cluster)
        create_database(cluster)
        self.password = cluster.sh("kubectl -n default get secret db-app -o 'go-template={{.data.password | base64decode}}'")
        retry_until("the table is created", lambda: self.sql("create table if not exists writes (id int); select 1"))
        super().__init__()

    def sql(self, query):
        server = f"postgres://app@{NET}.11:{NODE_PORT}/app?connect_timeout=10"
        return run("env", f"PGPASSWORD={self.password}", BIN / "psql", "-XAtc", query, server)

    def write(self, number):
        self.sql(f"insert into writes values ({number})")

    def read(self):
        return self.sql("select id from writes")


def install_operator(cluster):
    registry, port = (cluster.folder / "mirrors").read_text().split()
    cluster.sh(f"kontiki config set 'registry-mirrors={DOCKER_HUB}\n{registry} http://{NET}.1:{port}'")
    cluster.sh(f"kubectl apply --server-side -f {cluster.folder}/cloudnative-pg-*.yaml")
    cluster.sh("kubectl -n cnpg-system rollout status deployment --timeout 5m")


def trust_operator_ca(cluster):
    """Release 0.3.0 refuses the operator's `caBundle`, which is the serving certificate itself."""
    cluster.sh(r"""ca=$(kubectl -n cnpg-system get secret cnpg-ca-secret -o 'jsonpath={.data.ca\.crt}')
        for kind in mutating validating; do
            kubectl get ${kind}webhookconfiguration cnpg-$kind-webhook-configuration -o yaml |
                sed "s|caBundle: .*|caBundle: $ca|" | kubectl replace -f -
        done""")


def create_database(cluster):
    cluster.sh(next(it.commands for it in read_steps(Path("docs/guides/postgresql.md")) if it.commands.startswith("cat >db.yaml")))

    # Copies of a running database would only cost time. The shop's claim shows that backups keep working.
    cluster.sh("""echo '  inheritedMetadata: {annotations: {backup.kontiki.io/skip: "true"}}' >>db.yaml""")

    def apply():
        trust_operator_ca(cluster)
        return cluster.sh("kubectl -n default apply -f db.yaml")

    retry_until("the operator accepts the database", apply)
    wait_for_instances(cluster)
    spec = {
        "type": "NodePort",
        "selector": {"cnpg.io/cluster": "db", "cnpg.io/instanceRole": "primary"},
        "ports": [{"port": 5432, "nodePort": NODE_PORT}],
    }
    cluster.apply("default", {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "db-outside"}, "spec": spec})


def wait_for_instances(cluster):
    cluster.sh("kubectl -n default wait cluster db --for 'jsonpath={.status.readyInstances}=3' --timeout 9m")
