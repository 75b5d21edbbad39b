"""Kueue has quota for one Job at a time. An urgent Job preempts the running one, and an ordinary one waits for it."""

from installation import BUSYBOX, Installation, eventually

QUEUES = """
apiVersion: kueue.x-k8s.io/v1beta2
kind: ResourceFlavor
metadata: {{name: any}}
---
apiVersion: kueue.x-k8s.io/v1beta2
kind: WorkloadPriorityClass
metadata: {{name: ordinary}}
value: 0
---
apiVersion: kueue.x-k8s.io/v1beta2
kind: WorkloadPriorityClass
metadata: {{name: urgent}}
value: 100
---
apiVersion: kueue.x-k8s.io/v1beta2
kind: ClusterQueue
metadata: {{name: shared}}
spec:
  namespaceSelector: {{}}
  preemption: {{withinClusterQueue: LowerPriority}}
  resourceGroups: [{{coveredResources: [cpu], flavors: [{{name: any, resources: [{{name: cpu, nominalQuota: 100m}}]}}]}}]
---
apiVersion: kueue.x-k8s.io/v1beta2
kind: LocalQueue
metadata: {{name: team, namespace: {namespace}}}
spec: {{clusterQueue: shared}}
"""

JOB = """
apiVersion: batch/v1
kind: Job
metadata:
  name: {name}
  namespace: {namespace}
  labels: {{kueue.x-k8s.io/queue-name: team, kueue.x-k8s.io/priority-class: {priority}}}
spec:
  template:
    spec:
      restartPolicy: Never
      terminationGracePeriodSeconds: 1
      containers: [{{name: work, image: "{image}", command: [sh, -c, "{command}"], resources: {{requests: {{cpu: 100m}}}}}}]
"""


def run(kueue: Installation, round_number: int) -> None:
    def submit(prefix: str, priority: str, command: str) -> str:
        name = f"{prefix}-{round_number}"
        kueue.apply(JOB.format(name=name, namespace=kueue.namespace, priority=priority, command=command, image=BUSYBOX))
        return name

    kueue.apply(QUEUES.format(namespace=kueue.namespace))
    endless = submit("endless", "ordinary", "httpd -f")
    kueue.wait_for_field(f"job {endless}", ".status.ready", "1")
    waiting = submit("waiting", "ordinary", "true")

    def is_pending() -> None:
        pending = kueue.read("/apis/visibility.kueue.x-k8s.io/v1beta2/clusterqueues/shared/pendingworkloads")["items"] or []
        assert [it["metadata"]["ownerReferences"][0]["name"] for it in pending] == [waiting], pending

    eventually(is_pending)
    kueue.wait_for_condition(f"job {waiting}", "Suspended")

    urgent = submit("urgent", "urgent", "true")
    kueue.wait_for_condition(f"job {urgent}", "Complete")
    kueue.kubectl(f"delete job {endless}")
    kueue.wait_for_condition(f"job {waiting}", "Complete")
