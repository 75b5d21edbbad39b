"""The descheduler evicts a pod whose node has lost the label that the pod requires."""

from installation import BUSYBOX, Installation

LABEL = "example.com/fast-disk"
DEPLOYMENT = """
apiVersion: apps/v1
kind: Deployment
metadata: {{name: {name}, namespace: {namespace}}}
spec:
  selector: {{matchLabels: {{app: {name}}}}}
  template:
    metadata: {{labels: {{app: {name}}}}}
    spec:
      terminationGracePeriodSeconds: 1
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms: [{{matchExpressions: [{{key: {label}, operator: Exists}}]}}]
      containers: [{{name: web, image: "{image}", command: [httpd, -f]}}]
"""


def run(descheduler: Installation, round_number: int) -> None:
    name = f"web-{round_number}"
    first, second, *_ = descheduler.nodes()
    descheduler.kubectl(f"label node {first} {LABEL}=true")
    descheduler.apply(DEPLOYMENT.format(name=name, namespace=descheduler.namespace, label=LABEL, image=BUSYBOX))
    descheduler.wait_for_field(f"pods --selector app={name}", ".items[*].spec.nodeName", first)

    descheduler.kubectl(f"label node {second} {LABEL}=true")
    descheduler.kubectl(f"label node {first} {LABEL}-")
    # The chart's CronJob would run only every two minutes.
    descheduler.kubectl(f"create job {name} --namespace {descheduler.home} --from cronjob/descheduler")
    descheduler.wait_for_field(f"pods --selector app={name}", ".items[*].spec.nodeName", second)
    descheduler.kubectl(f"delete deployment {name}")
    descheduler.kubectl(f"label node {second} {LABEL}-")
