"""Outages of applications, their traffic and their data, from public post-mortems and bug reports. A comment names each source."""

import json
from collections.abc import Callable
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any

from applications import CREATE_CERTIFICATE
from objects import (
    SERVE,
    claim,
    cron_job,
    deployment,
    ingress,
    resource,
    service,
    with_claim,
)
from outage import Outage
from sites import DEADLINE_S, READY, SHOP, host_of, open_site, status, visit
from testbed.cluster import Cluster
from testbed.waiting import until

IDLE = "sleep 1000000 & trap exit TERM; wait"
ASK_DATABASE = "busybox timeout 2 busybox wget -q -O /dev/null http://database/index.html"


def kubectl(cluster: Cluster, namespace: str, *commands: str) -> Callable[[], str]:
    """Returns a function that runs kubectl once for each string of arguments."""
    return lambda: cluster.sh("; ".join(f"kubectl -n {namespace} {it}" for it in commands))


def apply(cluster: Cluster, namespace: str, *objects: dict[str, Any]) -> Callable[[], None]:
    return lambda: cluster.apply(namespace, *objects)


def with_page(script: str) -> str:
    """The command of a web server whose page /cgi-bin/page runs the script."""
    return f"busybox mkdir -p /cgi-bin; printf '#!/bin/sh\\n{script}\\necho\\n' >/cgi-bin/page; busybox chmod +x /cgi-bin/page; {SERVE}"


def start_database(cluster: Cluster, namespace: str) -> None:
    cluster.apply(namespace, deployment(name="database"), service("database", "database"))
    cluster.sh(f"kubectl -n {namespace} rollout status deployment/database")


def open_site_with_database(cluster: Cluster, namespace: str) -> None:
    """Opens a site that answers 500 when it does not reach its database, and starts its visitors."""
    start_database(cluster, namespace)
    open_site(cluster, namespace, deployment(with_page(f"{ASK_DATABASE} && echo HTTP/1.0 200 OK || echo HTTP/1.0 500 Error")))
    until("the site reaches its database", lambda: status(namespace, "/cgi-bin/page") == 200)
    visit(namespace, *["/cgi-bin/page"] * 4)


def site_outage(name: str, namespace: str, reason: str, word: str, cause: Callable, mend: Callable) -> Outage:
    return Outage(name, reason, f"ingress/{namespace}/web", word, cause, mend, site=host_of(namespace), deadline_s=DEADLINE_S)


# https://github.com/kubernetes/kubernetes/issues/67250
def stuck_rollback(cluster: Cluster) -> Outage:
    """A StatefulSet gets a bad image, and is rolled back. Its controller keeps waiting for the broken pod."""
    spec = {**deployment()["spec"], "serviceName": "web"}
    cluster.apply("rollback", resource("apps/v1", "StatefulSet", "web", spec))
    cluster.sh("kubectl -n rollback rollout status statefulset/web")

    def cause() -> None:
        cluster.sh("kubectl -n rollback set image statefulset/web main=busybox:typo")
        until("the pod has the bad image", lambda: "busybox:typo" in cluster.sh("kubectl -n rollback get pods -o yaml"))
        cluster.sh("kubectl -n rollback set image statefulset/web main=busybox:1")

    mend = kubectl(cluster, "rollback", "delete pod web-0")
    return Outage("a StatefulSet stays broken after a rollback", "ImageUnavailable", "statefulset/rollback/web", "earlier template", cause, mend)


# https://github.com/apache/airflow/issues/38937
def endless_init(cluster: Cluster) -> Outage:
    """The new version waits for a migration that nobody runs, and the old version has already stopped."""
    waiting = deployment(initContainers=[{"name": "wait-for-migrations", "image": "busybox:1", "command": ["sh", "-c", IDLE]}])
    working = deployment()
    for it in (waiting, working):
        it["spec"]["strategy"] = {"type": "Recreate"}
    open_site(cluster, "init", working)

    def cause() -> None:
        cluster.apply("init", waiting)
        # With earlier visitors, the message could be about the Ingress or about the Deployment.
        until("the new pod exists", lambda: "Init:0/1" in cluster.sh("kubectl -n init get pods"))
        visit("init", "/index.html")

    outage = site_outage("an init container waits forever", "init", "Starting", "wait-for-migrations", cause, apply(cluster, "init", working))
    return replace(outage, subject="deployment/init/web")


# https://github.com/dust-tt/dust/pull/7395
def repeated_evictions(cluster: Cluster) -> Outage:
    """A worker writes more temporary files than its limit allows, so each of its pods is evicted in the middle of its work."""

    def worker(limit: str) -> dict[str, Any]:
        container = {"resources": {"limits": {"ephemeral-storage": limit}}, "volumeMounts": [{"name": "tmp", "mountPath": "/tmp"}]}
        return deployment(f"sleep 10; dd if=/dev/zero of=/tmp/work bs=1M count=8; {IDLE}", container, volumes=[{"name": "tmp", "emptyDir": {}}])

    cause, mend = apply(cluster, "evicted", worker("4Mi")), apply(cluster, "evicted", worker("64Mi"))
    return Outage("each pod of a worker is evicted", "PodFailed", "deployment/evicted/web", "ephemeral", cause, mend, 60)


# https://www.devopshero.dev/stories/kubernetes-cluster-near-miss
def piling_runs(cluster: Cluster) -> Outage:
    """The runs of a CronJob never end, and the default policy keeps starting new ones."""
    # A CronJob starts at most one Job a minute, so it is created early. The fifth Job begins the outage.
    cluster.apply("pile", cron_job(IDLE))

    def cause() -> None:
        until("four runs have started", lambda: len(cluster.sh("kubectl -n pile get jobs -o name").split()) >= 4)

    mend = kubectl(cluster, "pile", "delete cronjob dump")
    return Outage("a CronJob's runs pile up", "JobsPilingUp", "cronjob/pile/dump", "concurrencyPolicy", cause, mend, 60)


# https://github.com/Apicurio/apicurio-registry-operator/issues/215
def coupled_liveness(cluster: Cluster) -> Outage:
    """A database is stopped for maintenance. The liveness probe of a site asks the database, so the site's pods are killed."""
    start_database(cluster, "coupled")
    probe = {"exec": {"command": ["sh", "-c", ASK_DATABASE]}, "periodSeconds": 5, "timeoutSeconds": 5}
    open_site(cluster, "coupled", deployment(container={"livenessProbe": probe}))
    visit("coupled", "/index.html")
    cause, mend = (kubectl(cluster, "coupled", f"scale deployment/database --replicas {it}") for it in (0, 1))
    name = "a liveness probe depends on a database"
    return Outage(name, "CrashLoop", "deployment/coupled/web", "liveness", cause, mend, later_site=host_of("coupled"))


# https://github.com/mattermost/mattermost-helm/pull/23
def wide_selector(cluster: Cluster) -> Outage:
    """The pods of a background worker have the label that an internal Service selects, but listen on no port."""
    open_site_with_database(cluster, "wide")
    worker = deployment(IDLE, name="worker", replicas=3)
    worker["spec"]["selector"]["matchLabels"].update(app="database", role="worker")
    cause, mend = apply(cluster, "wide", worker), kubectl(cluster, "wide", "delete deployment worker")
    return site_outage("a Service also selects a worker's pods", "wide", "SiteDegraded", "500", cause, mend)


# https://github.com/Systemorph/MeshWeaver/issues/2938
def one_bad_pod(cluster: Cluster) -> Outage:
    """One of two pods fails every request, but passes its probe."""
    open_site(cluster, "half", deployment(SHOP, READY, replicas=2))
    pod = cluster.sh("kubectl -n half rollout status deployment/web >&2; kubectl -n half get pods -o name").split()[0]
    visit("half", "/cgi-bin/buy")
    cause, mend = (kubectl(cluster, "half", f"exec {pod} -- {it} /error") for it in ("touch", "rm"))
    return site_outage("one of two pods answers 500", "half", "SiteDegraded", "500", cause, mend)


# https://github.com/giantswarm/helloworld/pull/31
def unknown_class(cluster: Cluster) -> Outage:
    """No controller serves the class of an Ingress, so its visitors get 404."""
    open_site(cluster, "class")
    visit("class", "/index.html")
    cause, mend = (kubectl(cluster, "class", f"patch ingress web -p '{json.dumps({'spec': {'ingressClassName': it}})}'") for it in ("public", "kontiki"))
    return site_outage("no controller serves an Ingress's class", "class", "RouteNotAccepted", "public", cause, mend)


# https://github.com/nginx/kubernetes-ingress/issues/76
def stolen_host(cluster: Cluster) -> Outage:
    """The Ingress of a staging copy gets the host of production, whose visitors then see the copy."""
    open_site(cluster, "staging")
    open_site(cluster, "production")
    visit("production", "/index.html")
    cause, mend = (apply(cluster, "staging", ingress(host_of(it))) for it in ("production", "staging"))
    return Outage("another Ingress takes a site's host", "HostConflict", "ingress/staging/web", host_of("production"), cause, mend)


# https://github.com/dotnet/AspNetCore.Docs/issues/8768
def redirect_loop(cluster: Cluster) -> Outage:
    """An application does not know that it is behind a proxy, and redirects each request to the address that was requested."""
    redirect = f"echo HTTP/1.0 301 Moved; echo Location: http://{host_of('loop')}/cgi-bin/page"
    open_site(cluster, "loop", deployment(with_page(f"if [ -e /loop ]; then {redirect}; else echo HTTP/1.0 200 OK; fi")))
    visit("loop", "/cgi-bin/page")
    cause, mend = (kubectl(cluster, "loop", f"exec deployment/web -- {it} /loop") for it in ("touch", "rm"))
    return site_outage("a site redirects to itself", "loop", "SiteDown", "same URL", cause, mend)


# https://github.com/kubernetes/ingress-nginx/issues/4979
def wrong_certificate(cluster: Cluster) -> Outage:
    """The Secret of a site is replaced by a valid certificate for another host."""

    def store(host: str) -> Callable[[], str]:
        start, end = ((datetime.now(UTC) + timedelta(days=it)).strftime("%y%m%d%H%M%SZ") for it in (-1, 90))
        return lambda: cluster.sh(f"NAMESPACE=mismatch HOST={host} START={start} END={end}{CREATE_CERTIFICATE}")

    host = host_of("mismatch")
    open_site(cluster, "mismatch")
    store(host)()
    cluster.apply("mismatch", ingress(host, tls="own"))
    return site_outage("a certificate is for another host", "mismatch", "CertificateMismatch", "other.example.com", store("other.example.com"), store(host))


# https://github.com/istio/istio/issues/14736
def wrong_egress_port(cluster: Cluster) -> Outage:
    """A new egress policy allows the port of a Service, but policies apply to the port of its pods."""
    open_site_with_database(cluster, "egress")
    rules = [{"to": [{"podSelector": {"matchLabels": {"app": "database"}}}], "ports": [{"port": 80}]}]
    spec = {"podSelector": {"matchLabels": {"app": "web"}}, "policyTypes": ["Egress"], "egress": rules}
    cause = apply(cluster, "egress", resource("networking.k8s.io/v1", "NetworkPolicy", "database-only", spec))
    mend = kubectl(cluster, "egress", "delete networkpolicy database-only")
    return site_outage("an egress policy names the wrong port", "egress", "SiteDown", "database-only", cause, mend)


def start_with_data(cluster: Cluster, namespace: str) -> None:
    cluster.apply(namespace, claim(), with_claim())
    kubectl(cluster, namespace, "rollout status deployment/web", "exec deployment/web -- sh -c 'echo 42 >/data/row'")()
    cluster.sh(f"kontiki volume backup {namespace}/data")


def await_data(cluster: Cluster, namespace: str) -> None:
    read = f"kubectl -n {namespace} exec deployment/web -- cat /data/row"
    until(f"the data of {namespace} is back", lambda: cluster.sh(read, check=False) == "42\n")


def volume_of(cluster: Cluster, namespace: str) -> str:
    return cluster.sh(f"kubectl -n {namespace} get pvc data -o jsonpath={{.spec.volumeName}}")


# https://github.com/kubernetes/kubernetes/issues/69980
def deleted_claim(cluster: Cluster) -> Outage:
    """A claim is deleted by mistake while a pod uses it. Everything works until the pod ends, and then the data is deleted."""
    start_with_data(cluster, "doomed")
    cause = kubectl(cluster, "doomed", "delete pvc data --wait=false")

    def mend() -> None:
        """Takes the steps that the message names."""
        retain = json.dumps({"spec": {"persistentVolumeReclaimPolicy": "Retain"}})
        kubectl(cluster, "doomed", f"patch pv {volume_of(cluster, 'doomed')} -p '{retain}'", "delete pods --all")()
        until("the claim is gone", lambda: not cluster.sh("kubectl -n doomed get pvc -o name"))
        cluster.sh("kontiki undo -n doomed pvc/data")
        await_data(cluster, "doomed")

    return Outage("a claim is deleted under its pod", "ClaimPending", "deployment/doomed/web", "Retain", cause, mend)


# https://about.gitlab.com/blog/2017/02/10/postmortem-of-database-outage-of-january-31/
def removed_directory(cluster: Cluster) -> Outage:
    """An administrator removes the directory of a running database on the wrong machine."""
    start_with_data(cluster, "wiped")
    handle = cluster.sh(f"kubectl get pv {volume_of(cluster, 'wiped')} -o jsonpath={{.spec.csi.volumeHandle}}")
    [directory] = cluster.as_root("server-1", f"ls -d /var/lib/kontiki/*/local-volumes/{handle}").split()

    def cause() -> None:
        cluster.as_root("server-1", f"rm -r {directory}")

    def mend() -> None:
        cluster.sh("kontiki volume restore wiped/data")
        await_data(cluster, "wiped")

    return Outage("a volume's directory is removed", "VolumeMissing", "persistentvolumeclaim/wiped/data", "restore", cause, mend)


def outages(cluster: Cluster) -> list[Outage]:
    stories = [
        piling_runs, repeated_evictions, stuck_rollback, endless_init, coupled_liveness,
        wide_selector, one_bad_pod, unknown_class, stolen_host, redirect_loop, wrong_certificate, wrong_egress_port,
        deleted_claim, removed_directory,
    ]  # fmt: skip
    return [story(cluster) for story in stories]
