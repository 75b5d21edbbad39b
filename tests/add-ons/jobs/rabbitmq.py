"""RabbitMQ's operator runs a broker on each machine. Each round adds a message to a quorum queue, and reads all of them."""

import base64
import json
import shlex
from typing import Any

from installation import Installation, Object, eventually

CLUSTER = """
apiVersion: rabbitmq.com/v1beta1
kind: RabbitmqCluster
metadata: {{name: broker, namespace: {namespace}}}
spec:
  replicas: 3
  service: {{type: LoadBalancer}}
  persistence: {{storage: 1Gi}}
  resources: {{requests: {{cpu: 100m, memory: 1Gi}}, limits: {{memory: 1Gi}}}}
  affinity:
    podAntiAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
      - {{topologyKey: kubernetes.io/hostname, labelSelector: {{matchLabels: {{app.kubernetes.io/name: broker}}}}}}
"""


def run(rabbitmq: Installation, round_number: int) -> None:
    rabbitmq.apply(CLUSTER.format(namespace=rabbitmq.namespace))
    rabbitmq.wait_for_condition("rabbitmqcluster broker", "AllReplicasReady")
    address = rabbitmq.wait_for_address("service broker")
    secret = rabbitmq.get("secret broker-default-user")["data"]
    user = ":".join(base64.b64decode(secret[key]).decode() for key in ["username", "password"])

    def request(method: str, path: str, body: Object | None = None) -> Any:
        data = ["--json", json.dumps(body)] if body else []
        command = ["curl", "--max-time", "60", "--user", user, "--request", method, *data, f"http://{address}:15672/api/{path}"]
        return json.loads(rabbitmq.cluster.sh(shlex.join(command)) or "{}")

    def is_whole() -> None:
        running = [it["name"] for it in request("GET", "nodes") if it["running"]]
        assert len(running) == 3, f"only {running} are running"

    eventually(is_whole)
    request("PUT", "queues/%2F/orders", {"durable": True, "arguments": {"x-queue-type": "quorum"}})
    message = {"routing_key": "orders", "payload": f"order {round_number}", "payload_encoding": "string", "properties": {}}
    assert request("POST", "exchanges/%2F/amq.default/publish", message)["routed"]

    def has_all_orders() -> None:
        messages = request("POST", "queues/%2F/orders/get", {"count": 10, "ackmode": "reject_requeue_true", "encoding": "auto"})
        assert sorted(it["payload"] for it in messages) == [f"order {it + 1}" for it in range(round_number)], messages

    eventually(has_all_orders)
