"""Reloader restarts a pod whose variable comes from a ConfigMap that has changed."""

from installation import BUSYBOX, Installation

APPLICATION = """
apiVersion: v1
kind: ConfigMap
metadata: {{name: {name}, namespace: {namespace}}}
data: {{COLOUR: red}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {{name: {name}, namespace: {namespace}, annotations: {{reloader.stakater.com/auto: "true"}}}}
spec:
  selector: {{matchLabels: {{app: {name}}}}}
  template:
    metadata: {{labels: {{app: {name}}}}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{{name: web, image: "{image}", command: [httpd, -f], envFrom: [{{configMapRef: {{name: {name}}}}}]}}]
"""


def run(reloader: Installation, round_number: int) -> None:
    name = f"web-{round_number}"
    colour = f"exec deployment/{name} -- sh -c 'echo $COLOUR'"
    # Reloader misses the changes that are made while it does not run.
    reloader.wait_for_rollout(f"deployments --namespace {reloader.home}")
    reloader.apply(APPLICATION.format(name=name, namespace=reloader.namespace, image=BUSYBOX))
    reloader.wait_for_output(colour, "red")
    reloader.kubectl(f"""patch configmap {name} --patch '{{"data": {{"COLOUR": "green"}}}}'""")
    reloader.wait_for_output(colour, "green")
