"""node-problem-detector reads in the kernel's log that a process has exceeded its container's memory limit."""

import secrets

from installation import BUSYBOX, Installation, eventually

# The kernel's log names the process after its script.
HOG = """
apiVersion: v1
kind: Pod
metadata: {{name: {name}, namespace: {namespace}}}
spec:
  restartPolicy: Never
  containers:
  - name: hog
    image: {image}
    resources: {{limits: {{memory: 32Mi}}}}
    command:
    - sh
    - -ec
    - |
      printf '%s\\n' '#!/bin/sh' 'text=x' 'while true; do text=$text$text; done' >/tmp/{name}
      chmod +x /tmp/{name}
      exec /tmp/{name}
"""


def run(detector: Installation, _round_number: int) -> None:
    for node in detector.nodes():
        detector.wait_for_field(f"node {node}", '.status.conditions[?(@.type=="KernelDeadlock")].reason', "KernelHasNoDeadlock")

    # The kernel's log outlasts the test, so the name must differ from those of earlier runs.
    name = f"hog-{secrets.token_hex(4)}"
    detector.apply(HOG.format(name=name, namespace=detector.namespace, image=BUSYBOX))
    detector.wait_for_field(f"pod {name}", ".status.containerStatuses[0].state.terminated.reason", "OOMKilled")
    node = detector.get(f"pod {name}")["spec"]["nodeName"]

    def is_reported() -> None:
        events = detector.get(f"events --namespace default --field-selector source=kernel-monitor,involvedObject.name={node}")["items"]
        messages = [it["message"] for it in events if it["reason"] == "OOMKilling"]
        assert any(f"({name})" in it for it in messages), messages

    eventually(is_reported)
    detector.kubectl(f"delete pod {name}")
