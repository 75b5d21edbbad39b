"""Prometheus scrapes the cluster, evaluates the chart's rules and a new one, and sends alerts to Alertmanager."""

from urllib.parse import quote

from installation import Installation, eventually

RULE = """
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {{name: round-{number}, namespace: {namespace}, labels: {{release: kube-prometheus-stack}}}}
spec:
  groups: [{{name: test, rules: [{{alert: Round{number}, expr: 'kube_namespace_created{{namespace="{namespace}"}}'}}]}}]
"""

# The chart's dashboards read these metrics of the API server, cAdvisor, the kubelet, node-exporter and kube-state-metrics.
METRICS = [
    "apiserver_request_total",
    "node_namespace_pod_container:container_memory_working_set_bytes",
    "kubelet_running_pods",
    "node_memory_MemAvailable_bytes",
    "kube_pod_info",
]


def run(stack: Installation, round_number: int) -> None:
    services = f"/api/v1/namespaces/{stack.home}/services/kube-prometheus-stack"

    def prometheus(path: str) -> dict:
        return stack.read(f"{services}-prometheus:9090/proxy/api/v1/{path}")["data"]

    def has_alert_arrived() -> None:
        names = {it["labels"]["alertname"] for it in stack.read(f"{services}-alertmanager:9093/proxy/api/v2/alerts")}
        assert {"Watchdog", f"Round{round_number}"} <= names, f"Alertmanager has only {names}"

    def is_scraping() -> None:
        down = [(it["scrapeUrl"], it["lastError"]) for it in prometheus("targets?state=active")["activeTargets"] if it["health"] != "up"]
        assert not down, f"these targets are down: {down}"
        for metric in METRICS:
            assert prometheus(f"query?query={quote(f'count({metric})')}")["result"], f"{metric} has no series"

    def is_quiet() -> None:
        rules = [rule for group in prometheus("rules")["groups"] for rule in group["rules"]]
        broken = [(it["name"], it.get("lastError")) for it in rules if it["health"] != "ok"]
        assert not broken, f"these rules have failed or have not been evaluated: {broken}"
        # The alerts named Node* are about the machine that runs the test, whose disk may well be filling up.
        active = [it for it in rules if it.get("alerts") and not it["name"].startswith("Node")]
        critical = [it["name"] for it in active if it["labels"].get("severity") == "critical"]
        assert not critical, f"these critical alerts are pending or firing: {critical}"

    stack.apply(RULE.format(number=round_number, namespace=stack.namespace))
    eventually(has_alert_arrived)
    eventually(is_scraping)
    eventually(is_quiet)
