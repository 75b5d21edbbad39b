"""The outages of the API's extensions, of deleted namespaces, and of a client that floods the API."""

import base64
import json
import ssl
import threading
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from objects import claim, deployment, ingress, resource, service, with_claim
from outage import Outage
from testbed.cluster import NET, Cluster
from testbed.commands import run
from testbed.waiting import until

Object = dict[str, Any]

# Each upload is slow, and holds a seat of flow control while it lasts. That fills the level with little CPU time.
FLOOD = """
token=$(kubectl -n flood create token robot)
server=$(kubectl config view --output 'jsonpath={.clusters[0].cluster.server}')
head -c 4000 /dev/zero >flood.body
touch flood.on
while [ -e flood.on ]; do
    curl --insecure --http1.1 --parallel --parallel-immediate --limit-rate 1k --user-agent sync/1.0 --upload-file flood.body \
        --header "Authorization: Bearer $token" --header 'Content-Type: application/json' \
        "$server/api/v1/namespaces/flood/configmaps/state-[1-30]" || true
    sleep 1
done >/dev/null 2>&1 &
"""


class WebhookServer:
    """An admission webhook outside the cluster. It denies each request, unless `is_answering` is cleared."""

    def __init__(self, folder: Path, name: str) -> None:
        certificate = folder / f"{name}.crt"
        key = folder / f"{name}.key"
        flags = f"-x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name} -addext subjectAltName=IP:{NET}.1"
        run("openssl", "req", *flags.split(), "-keyout", key, "-out", certificate)
        self.ca_bundle = base64.b64encode(certificate.read_bytes()).decode()
        is_answering = self.is_answering = threading.Event()
        is_answering.set()

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
                if not is_answering.is_set():
                    is_answering.wait()
                    return
                review["response"] = {"uid": review.pop("request")["uid"], "allowed": False}
                body = json.dumps(review).encode()
                self.send_response(200)
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            def log_message(self, format: str, *args: Any) -> None:
                pass

        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(certificate, key)
        server = ThreadingHTTPServer((f"{NET}.1", 0), Handler)
        server.socket = context.wrap_socket(server.socket, server_side=True)
        self.url = f"https://{NET}.1:{server.server_port}/"
        threading.Thread(target=server.serve_forever, daemon=True).start()

    def client_config(self) -> Object:
        return {"url": self.url, "caBundle": self.ca_bundle}


def configuration(name: str, client_config: Object, plural: str = "pods") -> Object:
    """A webhook for the objects that are created in the namespace of the same name."""
    webhook = {
        "name": f"{name}.example.com",
        "clientConfig": client_config,
        "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": [plural]}],
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": name}},
        "sideEffects": "None",
        "admissionReviewVersions": ["v1"],
        "timeoutSeconds": 2,
    }
    return {"apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration", "metadata": {"name": name}, "webhooks": [webhook]}


def behind(namespace: str) -> Object:
    return {"service": {"namespace": namespace, "name": "web", "port": 80}}


def definition(plural: str, kind: str, versions: list[str], **spec: Any) -> Object:
    schema = {"openAPIV3Schema": {"type": "object"}}
    served = [{"name": it, "served": True, "storage": it == versions[0], "schema": schema} for it in versions]
    spec = {"group": "example.com", "scope": "Namespaced", "names": {"plural": plural, "kind": kind}, "versions": served, **spec}
    return resource("apiextensions.k8s.io/v1", "CustomResourceDefinition", f"{plural}.example.com", spec)


def define(cluster: Cluster, namespace: str, crd: Object, **metadata: Any) -> None:
    """Creates a definition, and one object of its kind."""
    cluster.apply(namespace, crd)
    cluster.sh(f"kubectl wait --for condition=Established crd/{crd['metadata']['name']}")
    cluster.apply(namespace, {"apiVersion": "example.com/v1", "kind": crd["spec"]["names"]["kind"], "metadata": {"name": "a", **metadata}})


def harmless_work(cluster: Cluster) -> None:
    """A webhook that denies requests, and a namespace of a CI run. Neither may give a message."""
    server = WebhookServer(cluster.folder, "strict")
    cluster.apply("strict", configuration("strict", server.client_config(), "secrets"))
    for number in range(5):
        assert "denied" in cluster.sh(f"kubectl -n strict create secret generic s{number} 2>&1", check=False)
    cluster.apply("ci-run", deployment(), service())
    cluster.sh("kubectl -n ci-run rollout status deployment/web; kubectl delete namespace ci-run --wait=false")


def webhooks(cluster: Cluster) -> list[Outage]:
    def outage(name: str, subject: str, word: str, cause: Callable[[], object], mend: Callable[[], object] | None = None) -> Outage:
        delete = f"kubectl delete validatingwebhookconfiguration {subject}"
        return Outage(name, "WebhookFailing", f"validatingwebhookconfiguration/{subject}", word, cause, mend or (lambda: cluster.sh(delete)))

    untrusted = WebhookServer(cluster.folder, "untrusted")
    hanging = WebhookServer(cluster.folder, "hanging")

    def lose_service() -> None:
        cluster.apply("lost", configuration("lost", behind("lost")), *(deployment(name=it) for it in ["one", "two", "three"]))

    def hang() -> None:
        hanging.is_answering.clear()
        cluster.apply("hanging", configuration("hanging", hanging.client_config(), "secrets"))
        assert "deadline" in cluster.sh("kubectl -n hanging create secret generic s 2>&1", check=False)

    def crash() -> None:
        cluster.apply("doorman", deployment("echo no key; exit 3", {"readinessProbe": {"tcpSocket": {"port": 8080}}}), service())
        cluster.apply("guarded", configuration("guarded", behind("doorman")), deployment())

    def lose_converter() -> None:
        conversion = {"strategy": "Webhook", "webhook": {"clientConfig": behind("gadgets"), "conversionReviewVersions": ["v1"]}}
        define(cluster, "gadgets", definition("gadgets", "Gadget", ["v1", "v2"], conversion=conversion))

    wrong_ca = {**untrusted.client_config(), "caBundle": hanging.ca_bundle}
    no_conversion = json.dumps({"spec": {"conversion": {"strategy": "None", "webhook": None}}})
    return [
        outage("a webhook has lost its Service", "lost", "deployment/lost/three", lose_service),
        outage(
            "a webhook has the wrong CA", "untrusted", "caBundle",
            lambda: cluster.apply("untrusted", configuration("untrusted", wrong_ca, "secrets")),
            lambda: cluster.apply("untrusted", configuration("untrusted", untrusted.client_config(), "secrets")),
        ),
        outage("a webhook hangs", "hanging", "deadline exceeded", hang, hanging.is_answering.set),
        Outage(
            "a webhook's program crashes", "CrashLoop", "deployment/doorman/web", "guarded.example.com", crash,
            lambda: cluster.sh("kubectl delete validatingwebhookconfiguration guarded; kubectl -n doorman delete deployment web"),
        ),
        Outage(
            "a conversion webhook has lost its Service", "WebhookFailing", "customresourcedefinition/gadgets.example.com", "gadgets/web",
            lose_converter, lambda: cluster.sh(f"kubectl patch crd gadgets.example.com --type merge -p '{no_conversion}'"),
        ),
    ]  # fmt: skip


def deletions(cluster: Cluster) -> list[Outage]:
    def block_namespace() -> None:
        cluster.apply("terminating", {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a", "finalizers": ["example.com/cleanup"]}})
        cluster.sh("kubectl delete namespace terminating --wait=false")

    def block_definition() -> None:
        define(cluster, "widgets", definition("widgets", "Widget", ["v1"]), finalizers=["example.com/cleanup"])
        cluster.sh("kubectl delete crd widgets.example.com --wait=false")

    def remove_finalizers(arguments: str) -> None:
        cluster.sh(f"""kubectl patch {arguments} --type merge -p '{{"metadata":{{"finalizers":null}}}}'""")

    def delete_site() -> None:
        cluster.apply("orders", claim(), with_claim(), service(), ingress("orders.example.com"))
        cluster.sh("kubectl -n orders rollout status deployment/web; kubectl -n orders exec deployment/web -- sh -c 'echo 42 >/data/order'")
        cluster.sh("kontiki volume backup orders/data; kubectl delete namespace orders")

    def restore_site() -> None:
        """Runs the commands that the finding names, and checks that the data is back."""
        (finding,) = (it for it in cluster.findings() if it["reason"] == "NamespaceDeleted")
        cluster.sh("\n".join(finding["remedy"]["text"].split("`")[1::2]))
        until("the data is back", lambda: cluster.sh("kubectl -n orders exec deployment/web -- cat /data/order", check=False) == "42\n")

    return [
        Outage(
            "a namespace stays Terminating", "DeletionStuck", "namespace/terminating", "example.com/cleanup",
            block_namespace, lambda: remove_finalizers("configmaps/a -n terminating"),
        ),
        Outage(
            "a definition stays Terminating", "DeletionStuck", "customresourcedefinition/widgets.example.com", "widgets.example.com/a",
            block_definition, lambda: remove_finalizers("widgets.example.com/a -n widgets"),
        ),
        Outage(
            "a site and its data are deleted", "NamespaceDeleted", "namespace/orders", "kubernetes-admin deleted",
            delete_site, restore_site, site="orders.example.com",
        ),
    ]  # fmt: skip


def flood(cluster: Cluster) -> Outage:
    def start() -> None:
        group = "flowcontrol.apiserver.k8s.io/v1"
        limited = {"nominalConcurrencyShares": 1, "borrowingLimitPercent": 0, "limitResponse": {"type": "Reject"}}
        subjects = [{"kind": "ServiceAccount", "serviceAccount": {"namespace": "flood", "name": "robot"}}]
        rules = [{"subjects": subjects, "resourceRules": [{"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "namespaces": ["*"]}]}]
        cluster.apply(
            "flood",
            {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "robot"}},
            resource(group, "PriorityLevelConfiguration", "robots", {"type": "Limited", "limited": limited}),
            resource(group, "FlowSchema", "robots", {"priorityLevelConfiguration": {"name": "robots"}, "rules": rules}),
        )
        cluster.sh("kubectl -n flood create rolebinding robot --clusterrole edit --serviceaccount flood:robot")
        cluster.sh(FLOOD)

    return Outage("a client floods the API", "APIFlooded", "serviceaccount/flood/robot", "sync/1.0", start, lambda: cluster.sh("rm flood.on"))


def outages(cluster: Cluster) -> list[Outage]:
    harmless_work(cluster)
    spec = {"group": "reports.example.com", "version": "v1", "groupPriorityMinimum": 100, "versionPriority": 10, **behind("reports")}
    api_service = resource("apiregistration.k8s.io/v1", "APIService", "v1.reports.example.com", spec)
    unavailable = Outage(
        "an APIService is unavailable", "APIServiceUnavailable", "apiservice/v1.reports.example.com", "reports/web",
        lambda: cluster.apply("reports", api_service), lambda: cluster.sh("kubectl delete apiservice v1.reports.example.com"),
    )  # fmt: skip
    # The stuck deletions come first, because their messages take longest.
    return [*deletions(cluster), *webhooks(cluster), unavailable, flood(cluster)]
