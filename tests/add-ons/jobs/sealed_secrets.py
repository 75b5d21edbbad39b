"""The controller decrypts what kubeseal has encrypted with its certificate."""

import base64

from installation import Installation

# A Job, because the client's machine has no kubeseal.
SEAL = """
apiVersion: v1
kind: ConfigMap
metadata: {{name: {name}, namespace: {namespace}}}
data:
  secret.yaml: |
    {{apiVersion: v1, kind: Secret, metadata: {{name: {name}, namespace: {namespace}}}, data: {{password: {password}}}}}
---
apiVersion: batch/v1
kind: Job
metadata: {{name: {name}, namespace: {namespace}}}
spec:
  template:
    spec:
      restartPolicy: OnFailure
      volumes: [{{name: input, configMap: {{name: {name}}}}}]
      containers:
      - name: kubeseal
        image: docker.io/bitnami/sealed-secrets-kubeseal:0.36.6
        args: [--cert, "http://sealed-secrets.sealed-secrets:8080/v1/cert.pem", --secret-file, /input/secret.yaml]
        volumeMounts: [{{name: input, mountPath: /input}}]
"""


def run(controller: Installation, round_number: int) -> None:
    name = f"round-{round_number}"
    password = base64.b64encode(f"password of {name}".encode()).decode()
    controller.apply(SEAL.format(name=name, namespace=controller.namespace, password=password))
    controller.wait_for_condition(f"job {name}", "Complete")
    sealed = controller.kubectl(f"logs job/{name}")
    assert password not in sealed, sealed
    controller.apply(sealed)
    controller.wait_for_field(f"secret {name}", ".data.password", password)
    controller.wait_for_condition(f"sealedsecret {name}", "Synced")
