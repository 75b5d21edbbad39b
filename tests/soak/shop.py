"""The tutorial's application, and a visitor who notes which rows it has acknowledged."""

import http.client
import itertools
import json
import re
import socket
import ssl
import threading
import time
from pathlib import Path
from typing import NamedTuple

from testbed.cluster import NET
from testbed.commands import run
from testbed.page import read_steps
from testbed.postgres import VOLUMES, query_copy
from testbed.waiting import until

HOST, ADDRESS, CLAIM = "shop.example.com", f"{NET}.10", "shop/shop-data"
STANDBY = "{x-storage-class: standby, x-size: 1g, x-promotion: automatic}"


class Visit(NamedTuple):
    time: float
    version: int
    row: int


class Shop:
    def __init__(self, cluster):
        self.cluster, self.versions = cluster, itertools.count(1)
        self.visits, self.lost, self.promotions = [], set(), set()
        self.errors = []
        cluster.sh("kubectl create namespace shop; kubectl config set-context --current --namespace shop")
        steps = [it.commands for it in read_steps(Path("docs/start/deploy.md")) if it.section == "Create the project"]
        cluster.sh("".join(steps) + f"sed -i 's/^  data:$/  data: {STANDBY}/' compose.yaml")
        threading.Thread(target=self.keep_visiting, daemon=True).start()
        self.deploy()

    def keep_visiting(self):
        # The certificate is dated by the cluster's clocks, so `check_certificate` verifies it.
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
        while True:
            time.sleep(0.5)
            connection = http.client.HTTPConnection(HOST)
            try:
                connection.sock = tls.wrap_socket(socket.create_connection((ADDRESS, 443), 5), server_hostname=HOST)
                connection.request("GET", "/")
                body = connection.getresponse().read()
                if page := re.fullmatch(rb"version (\d+), visit (\d+)\n", body):
                    self.visits.append(Visit(time.monotonic(), int(page[1]), int(page[2])))
                else:
                    self.errors.append(f"{time.strftime('%T')} {body!r}")
            except (OSError, http.client.HTTPException) as error:
                self.errors.append(f"{time.strftime('%T')} {error!r}")
            finally:
                connection.close()

    def deploy(self, enter_project="cd shop"):
        version = next(self.versions)
        edit = f"sed -i 's/^VERSION = .*/VERSION = {version}/' app.py"
        self.cluster.sh(f"{enter_project}; {edit}; kontiki compose up --build --rollback-on-failure")
        # Another person's release may follow at once.
        until("the new version has answered", lambda: any(it.version == version for it in self.visits[:]))

    def copies(self, claim=CLAIM):
        listed = json.loads(self.cluster.sh("kontiki volume list --json", check=False) or "{}")
        return [it for it in listed.get("directories", []) if it["claim"] == claim]

    def wait_until_running(self):
        start = time.monotonic()
        until("the site answers", lambda: self.visits[-1].time > start)

    def wait_until_healthy(self):
        self.wait_until_running()
        # A failed standby is replaced after five minutes.
        until("the standby is recent", lambda: any(it["status"] == "Standby" and it.get("ageSeconds", 99) < 45 for it in self.copies()), 600)

    def outages(self, since):
        return [(earlier.time, later.time) for earlier, later in itertools.pairwise(self.visits[:]) if later.time > since]

    def check_rows(self, stated_s):
        """`stated_s` is the loss that commands have stated since the last check. Returns a summary."""
        promotions = set(re.findall(r"up to (\d+) s of writes, which remain in (\S+)", self.cluster.sh("kubectl -n shop get events")))
        stated_s += sum(int(seconds) for seconds, _ in promotions - self.promotions)
        self.promotions |= promotions
        visits, select = self.visits[:], "kubectl -n shop exec deployment/db -- psql -U postgres -Atc 'select id from visits'"
        stored = set(map(int, until("the rows can be read", lambda: self.cluster.sh(select, check=False)).split()))
        # A database that has lost rows uses their numbers again.
        lost, next_row = [], float("inf")
        for visit in reversed(visits):
            if visit not in self.lost and (visit.row >= next_row or visit.row not in stored):
                lost.append(visit)
            next_row = min(next_row, visit.row)
        self.lost.update(lost)
        if not lost:
            return "no row lost"
        lost_s = lost[0].time - lost[-1].time
        assert lost_s < stated_s, f"{len(lost)} rows of {lost_s:.0f} s are lost, but only {stated_s} s were stated"
        return f"lost {lost_s:.0f} s of the stated {stated_s}"

    def check_backups(self, since):
        """The newest scheduled backup must have all rows from before `since`, unless a promotion has lost them."""
        cluster = self.cluster
        # The backup's hook runs a little before its time.
        earliest_ms = 1000 * (cluster.now() - (time.monotonic() - since) + 20)
        listing = f"kontiki volume backups {CLAIM} --json"
        until("there is a new backup", lambda: any(it["unixMs"] > earliest_ms for it in json.loads(cluster.sh(listing))["backups"]))
        metadata = {"name": "db", "annotations": {"backup.kontiki.io/skip": "true"}}
        spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
        cluster.apply("check", {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec})
        cluster.sh(f"kontiki volume restore {CLAIM} --to check/db")
        [copy] = self.copies("check/db")
        rows = query_copy(cluster, copy["node"], f"{VOLUMES}/{copy['name']}/pgdata", "select id from visits")
        missing = {it.row for it in self.visits[:] if it.time < since and it not in self.lost} - set(map(int, rows.split()))
        assert not missing, f"the newest backup lacks the rows {sorted(missing)}"
        cluster.sh(f"kubectl -n check delete pvc/db pv/{copy['volume']}; kontiki volume delete {copy['name']} --node {copy['node']}")
        cluster.sh("kontiki backup verify; sudo kontiki snapshot status /mnt/backups --identity backup.key")

    def check_certificate(self):
        authority = self.cluster.folder / "site-ca.crt"
        authority.write_text(self.cluster.sh(r"kubectl -n kube-system get configmap kontiki-local-ca -o 'jsonpath={.data.ca\.crt}'"))
        connect = f"timeout 10 openssl s_client -connect {ADDRESS}:443 -servername {HOST} -verify_hostname {HOST} -CAfile {authority}"
        verify = f"{connect} -verify_return_error -attime {self.cluster.now():.0f} >&2 && echo valid"
        until("the site has a valid certificate", lambda: run("sh", "-c", verify, check=False), 30)
