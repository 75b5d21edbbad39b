"""Installs the cluster, and prints its state if a run fails."""

import os
import sys
import threading
import traceback

from shop import ADDRESS
from testbed.cluster import NET

DOCKER_HUB = f"docker.io http://{NET}.1:5000"


def install(cluster, inbox, server_config=""):
    settings = f"backup.interval=1m backup.keep=4 event-ttl=30m address-pool={ADDRESS} certificate-issuer=local"
    cluster.install_machines(settings, server_config)
    cluster.sh(f"kontiki config set notify.to={inbox.url} notify.heartbeat={inbox.url} access-log=true")
    cluster.sh(f"kontiki config set 'registry-mirrors={DOCKER_HUB}'; sudo sh -e {cluster.folder}/use-engine.sh")


def fail(cluster, error):
    """Ends the run from any thread, without waiting for the others."""
    try:
        traceback.print_exception(error)
        state = "kubectl get nodes,pods,events -n shop -o wide; kubectl describe pv; kontiki volume list; kontiki doctor"
        print(cluster.sh(f"set +e; {state}", check=False))
        cluster.print_server_logs(30)
    finally:
        os._exit(1)


def end_on_failure(cluster):
    threading.excepthook = lambda it: fail(cluster, it.exc_value)
    sys.excepthook = lambda _, error, __: fail(cluster, error)
