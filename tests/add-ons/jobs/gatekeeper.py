"""Gatekeeper requires a label on ConfigMaps, and adds an annotation to them."""

from installation import Installation, eventually

TEMPLATE = """
apiVersion: templates.gatekeeper.sh/v1
kind: ConstraintTemplate
metadata: {name: requiredlabel}
spec:
  crd:
    spec:
      names: {kind: RequiredLabel}
      validation: {openAPIV3Schema: {type: object, properties: {label: {type: string}}}}
  targets:
  - target: admission.k8s.gatekeeper.sh
    rego: |
      package requiredlabel
      violation[{"msg": message}] {
        not input.review.object.metadata.labels[input.parameters.label]
        message := sprintf("the label %v is missing", [input.parameters.label])
      }
"""

POLICIES = """
apiVersion: constraints.gatekeeper.sh/v1beta1
kind: RequiredLabel
metadata: {{name: {name}}}
spec:
  match:
    namespaces: [{namespace}]
    kinds: [{{apiGroups: [""], kinds: [ConfigMap]}}]
    name: {name}-*
  parameters: {{label: owner}}
---
apiVersion: mutations.gatekeeper.sh/v1
kind: AssignMetadata
metadata: {{name: {name}}}
spec:
  match: {{scope: Namespaced, namespaces: [{namespace}], name: {name}-*}}
  location: metadata.annotations.round
  parameters: {{assign: {{value: {name}}}}}
"""

WITH_LABEL = """
apiVersion: v1
kind: ConfigMap
metadata: {{name: {name}-new, labels: {{owner: anna}}}}
"""


def run(gatekeeper: Installation, round_number: int) -> None:
    name = f"round-{round_number}"
    gatekeeper.kubectl(f"create configmap {name}-old")
    gatekeeper.apply(TEMPLATE)
    gatekeeper.apply(POLICIES.format(name=name, namespace=gatekeeper.namespace))

    def is_enforcing() -> None:
        answer = gatekeeper.kubectl(f"create configmap {name}-new --dry-run=server 2>&1 || true")
        assert f"[{name}] the label owner is missing" in answer, answer

    def is_mutating() -> None:
        created = gatekeeper.kubectl("create --dry-run=server --output yaml --filename -", WITH_LABEL.format(name=name))
        assert f"round: {name}" in created, created

    eventually(is_enforcing)
    eventually(is_mutating)
    gatekeeper.wait_for_field(f"requiredlabel {name}", ".status.violations[*].name", f"{name}-old")
