"""Knative Eventing turns changes of ConfigMaps into CloudEvents. A trigger passes only the deletions to a program that logs them."""

from installation import Installation, eventually

DELETION = "dev.knative.apiserver.ref.delete"
FLOW = """
apiVersion: v1
kind: ServiceAccount
metadata: {{name: source, namespace: {namespace}}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{name: source, namespace: {namespace}}}
roleRef: {{apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: view}}
subjects: [{{kind: ServiceAccount, name: source, namespace: {namespace}}}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {{name: display, namespace: {namespace}}}
spec:
  selector: {{matchLabels: {{app: display}}}}
  template:
    metadata: {{labels: {{app: display}}}}
    spec:
      containers: [{{name: display, image: "gcr.io/knative-releases/knative.dev/eventing/cmd/event_display:v{version}"}}]
---
apiVersion: v1
kind: Service
metadata: {{name: display, namespace: {namespace}}}
spec: {{selector: {{app: display}}, ports: [{{port: 80, targetPort: 8080}}]}}
---
apiVersion: eventing.knative.dev/v1
kind: Broker
metadata: {{name: {name}, namespace: {namespace}}}
---
apiVersion: eventing.knative.dev/v1
kind: Trigger
metadata: {{name: {name}, namespace: {namespace}}}
spec:
  broker: {name}
  filter: {{attributes: {{type: {type}}}}}
  subscriber: {{ref: {{apiVersion: v1, kind: Service, name: display}}}}
---
apiVersion: sources.knative.dev/v1
kind: ApiServerSource
metadata: {{name: {name}, namespace: {namespace}}}
spec:
  serviceAccountName: source
  resources: [{{apiVersion: v1, kind: ConfigMap}}]
  sink: {{ref: {{apiVersion: eventing.knative.dev/v1, kind: Broker, name: {name}}}}}
  ceOverrides: {{extensions: {{sender: {name}}}}}
"""


def run(eventing: Installation, round_number: int) -> None:
    name = f"round-{round_number}"
    eventing.apply(FLOW.format(name=name, namespace=eventing.namespace, version=eventing.add_on.version, type=DELETION))
    eventing.wait_for_condition(f"trigger {name}", "Ready")
    eventing.wait_for_condition(f"apiserversource {name}", "Ready")
    # The controller writes these in a version that must be converted for Knative's admission webhooks.
    ready = '.items[*].status.conditions[?(@.type=="Ready")].status'
    eventing.wait_for_field(f"eventtypes --selector eventing.knative.dev/sourceName={name}", ready, "True True True")

    def deliver() -> str:
        # The source does not send changes from before its watch, so each attempt makes new ones.
        eventing.kubectl(f"create configmap {name}")
        eventing.kubectl(f"delete configmap {name}")
        log = eventing.kubectl("logs deployment/display")
        assert f"sender: {name}" in log, f"no event has arrived: {log}"
        return log

    lines = [line.strip() for line in eventually(deliver).splitlines()]
    types = {line for line in lines if line.startswith("type: ")}
    assert types == {f"type: {DELETION}"}, f"the filter has passed {types}"
