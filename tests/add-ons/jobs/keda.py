"""KEDA keeps three workers for each pod of another Deployment. Above one worker, the cluster's autoscaler reads KEDA's metric."""

from installation import Installation

SCALED_OBJECT = """
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata: {{name: workers, namespace: {namespace}}}
spec:
  scaleTargetRef: {{name: workers}}
  pollingInterval: 5
  cooldownPeriod: 5
  triggers: [{{type: kubernetes-workload, metadata: {{podSelector: app=load, value: "0.34"}}}}]
"""


def run(keda: Installation, _round_number: int) -> None:
    keda.apply(keda.web_server("load"))
    keda.apply(keda.web_server("workers"))
    keda.kubectl("scale deployment load --replicas 0")
    keda.apply(SCALED_OBJECT.format(namespace=keda.namespace))
    keda.wait_for_field("deployment workers", ".spec.replicas", "0")
    keda.kubectl("scale deployment load --replicas 1")
    keda.wait_for_field("deployment workers", ".status.readyReplicas", "3")
    keda.kubectl("scale deployment load --replicas 0")
    keda.wait_for_field("deployment workers", ".spec.replicas", "0")
