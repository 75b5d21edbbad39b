"""metrics-server takes over the metrics API, and has the usage of all nodes and of a new pod."""

from installation import Installation, eventually

METRICS_READER = """
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {{name: {namespace}}}
roleRef: {{apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "system:monitoring"}}
subjects: [{{kind: ServiceAccount, name: default, namespace: {namespace}}}]
"""


def run(server: Installation, round_number: int) -> None:
    name = f"web-{round_number}"
    api = "apiservice v1beta1.metrics.k8s.io"
    server.apply(server.web_server(name))
    server.wait_for_field(api, ".spec.service.name", "metrics-server")
    server.wait_for_condition(api, "Available")

    def has_usage() -> None:
        nodes = server.kubectl("top nodes --no-headers")
        assert "<unknown>" not in nodes and len(nodes.splitlines()) == len(server.nodes()), nodes
        assert name in server.kubectl("top pods"), f"{name} has no metrics"
        # The built-in API would give the same answers, so metrics-server must have counted our requests.
        token = server.kubectl("create token default").strip()
        address = server.get(f"service metrics-server --namespace {server.home}")["spec"]["clusterIP"]
        request = f"curl --fail --silent --insecure --max-time 10 --header 'Authorization: Bearer {token}' https://{address}/metrics"
        lines = server.cluster.sh(request, machine=server.nodes()[0]).splitlines()
        assert any(it.startswith("apiserver_request_total{") and 'resource="pods"' in it for it in lines), "it has served no request"

    server.apply(METRICS_READER.format(namespace=server.namespace))
    eventually(has_usage)
