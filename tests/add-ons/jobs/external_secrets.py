"""External Secrets copies a value from a store and follows its changes. The store is a Secret, which it reads with a requested token."""

import base64

from installation import Installation

STORE = """
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{name: reader, namespace: {namespace}}}
rules: [{{apiGroups: [""], resources: [secrets], verbs: [get, list, watch]}}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{name: reader, namespace: {namespace}}}
roleRef: {{apiGroup: rbac.authorization.k8s.io, kind: Role, name: reader}}
subjects: [{{kind: ServiceAccount, name: default}}]
---
apiVersion: external-secrets.io/v1
kind: SecretStore
metadata: {{name: cluster, namespace: {namespace}}}
spec:
  provider:
    kubernetes:
      remoteNamespace: {namespace}
      server: {{caProvider: {{type: ConfigMap, name: kube-root-ca.crt, key: ca.crt}}}}
      auth: {{serviceAccount: {{name: default}}}}
---
apiVersion: external-secrets.io/v1
kind: ExternalSecret
metadata: {{name: copy, namespace: {namespace}}}
spec:
  refreshInterval: 10s
  secretStoreRef: {{name: cluster}}
  data: [{{secretKey: password, remoteRef: {{key: original, property: password}}}}]
"""

ORIGINAL = """
apiVersion: v1
kind: Secret
metadata: {{name: original, namespace: {namespace}}}
data: {{password: {password}}}
"""


def run(operator: Installation, round_number: int) -> None:
    password = base64.b64encode(f"round {round_number}".encode()).decode()
    operator.apply(ORIGINAL.format(namespace=operator.namespace, password=password))
    operator.apply(STORE.format(namespace=operator.namespace))
    operator.wait_for_condition("secretstore cluster", "Ready")
    operator.wait_for_field("secret copy", ".data.password", password)
