"""Node Feature Discovery labels all nodes with their kernel's version, and with the label of a new rule."""

import platform

from installation import Installation

RULE = """
apiVersion: nfd.k8s-sigs.io/v1alpha1
kind: NodeFeatureRule
metadata: {{name: round-{number}}}
spec:
  rules:
  - name: has a kernel version
    labels: {{example.com/round-{number}: "true"}}
    matchFeatures: [{{feature: kernel.version, matchExpressions: {{major: {{op: Exists}}}}}}]
"""


def run(discovery: Installation, round_number: int) -> None:
    discovery.apply(RULE.format(number=round_number))
    major = platform.release().partition(".")[0]
    labels = f"feature.node.kubernetes.io/kernel-version.major={major},example.com/round-{round_number}=true"
    discovery.wait_for_field(f"nodes --selector {labels}", ".items[*].metadata.name", " ".join(discovery.nodes()))
