"""Threads that watch a history from the outside: the pods of its migrations, and its site."""

import collections
import http.client
import json
import socket
import ssl
import tempfile
import threading
import time
import urllib.request
from pathlib import Path

from testbed.cluster import NET
from testbed.kubeconfig import read_kubeconfig
from testbed.waiting import until

REQUEST_INTERVAL_S = 0.2
REQUEST_TIMEOUT_S = 20
# A watch ends after this time, so that one whose replica has died is opened again.
WATCH_TIMEOUT_S = 10


class Migrations:
    """Sees every version of every migration's pod, because a watch that breaks is resumed at its last revision."""

    def __init__(self, cluster):
        with tempfile.NamedTemporaryFile("w") as kubeconfig:
            kubeconfig.write(cluster.sh("cat .kube/config"))
            kubeconfig.flush()
            self.server, self.tls = read_kubeconfig(Path(kubeconfig.name))
        self.revision = "0"
        self.running = collections.defaultdict(set)
        self.found = collections.defaultdict(list)
        self.seen = set()
        self.thread = threading.Thread(target=self.watch, daemon=True)
        self.thread.start()

    def problems(self, namespace):
        assert self.thread.is_alive() and namespace in self.seen, "the watch of the migrations has failed"
        return self.found[namespace]

    def watch(self):
        while True:
            query = f"labelSelector=app.kubernetes.io/name%3Dmigrate&watch=1&allowWatchBookmarks=1&resourceVersion={self.revision}"
            try:
                with urllib.request.urlopen(f"{self.server}/api/v1/pods?{query}", context=self.tls, timeout=WATCH_TIMEOUT_S) as events:
                    for line in events:
                        self.add(json.loads(line))
            except (OSError, ValueError, http.client.HTTPException):
                time.sleep(REQUEST_INTERVAL_S)

    def add(self, event):
        if event["type"] == "ERROR":
            assert event["object"]["code"] != 410, event
            return
        metadata = event["object"]["metadata"]
        self.revision = metadata["resourceVersion"]
        if event["type"] == "BOOKMARK":
            return
        namespace = metadata["namespace"]
        name = metadata["name"]
        self.seen.add(namespace)
        running = self.running[namespace]
        if event["object"]["status"]["phase"] in ("Succeeded", "Failed"):
            running.discard(name)
        elif "deletionTimestamp" in metadata or event["type"] == "DELETED":
            self.found[namespace].append(f"{name} was deleted before it had ended")
        else:
            running.add(name)
        if len(running) > 1:
            self.found[namespace].append(f"{sorted(running)} ran at the same time")


class Visitor:
    """Sends steady requests to a site, from the moment when it first answers."""

    def __init__(self, host):
        self.host = host
        self.n_requests = 0
        self.failures = []
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        # The certificate is from the cluster's local CA, and is not the subject of this test.
        self.tls.check_hostname = False
        self.tls.verify_mode = ssl.CERT_NONE
        until("the site answers", lambda: self.get() == 200)
        self.is_stopped = threading.Event()
        self.thread = threading.Thread(target=self.visit)
        self.thread.start()

    def get(self):
        """Returns the status code or the error. The requests go to the three machines in turn."""
        address = (f"{NET}.{11 + self.n_requests % 3}", 443)
        try:
            with socket.create_connection(address, REQUEST_TIMEOUT_S) as plain, self.tls.wrap_socket(plain, server_hostname=self.host) as secure:
                connection = http.client.HTTPConnection(self.host)
                connection.sock = secure
                connection.request("GET", "/app.sh")
                response = connection.getresponse()
                response.read()
                return response.status
        except (OSError, http.client.HTTPException) as error:
            return repr(error)

    def visit(self):
        while not self.is_stopped.wait(REQUEST_INTERVAL_S):
            self.n_requests += 1
            if (result := self.get()) != 200:
                self.failures.append(f"{time.strftime('%X')}: {result}")

    def stop(self):
        self.is_stopped.set()
        self.thread.join()
