"""The Vertical Pod Autoscaler learns from the built-in metrics API that a pod uses far more memory than it requests."""

from installation import BUSYBOX, Installation, Object, eventually

# This is more than the 250 MiB that the recommender proposes for any pod.
USED_BYTES = 300 * 2**20
# dd fills its buffer, and then waits for httpd, which never reads its input.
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
      containers:
      - name: cache
        image: {image}
        command: [sh, -c, "dd if=/dev/zero bs={size} count=1 | httpd -f"]
        resources: {{requests: {{cpu: 10m, memory: 10Mi}}}}
"""

AUTOSCALER = """
apiVersion: autoscaling.k8s.io/v1
kind: VerticalPodAutoscaler
metadata: {{name: {name}, namespace: {namespace}}}
spec:
  targetRef: {{apiVersion: apps/v1, kind: Deployment, name: {name}}}
  updatePolicy: {{updateMode: InPlaceOrRecreate, minReplicas: 1}}
"""

SUFFIXES = {"k": 10**3, "M": 10**6, "Ki": 2**10, "Mi": 2**20}


def to_bytes(quantity: str) -> int:
    suffix = quantity.lstrip("0123456789")
    return int(quantity.removesuffix(suffix)) * (SUFFIXES[suffix] if suffix else 1)


def run(autoscaler: Installation, round_number: int) -> None:
    name = f"cache-{round_number}"
    autoscaler.apply(DEPLOYMENT.format(name=name, namespace=autoscaler.namespace, size=USED_BYTES, image=BUSYBOX))
    autoscaler.wait_for_rollout(f"deployment/{name}")
    (first_pod,) = autoscaler.get(f"pods --selector app={name}")["items"]
    pod_name = first_pod["metadata"]["name"]

    def assert_enough(container: Object) -> None:
        assert to_bytes(container["resources"]["requests"]["memory"]) > USED_BYTES, container["resources"]

    autoscaler.apply(AUTOSCALER.format(name=name, namespace=autoscaler.namespace))
    eventually(lambda: assert_enough(autoscaler.get(f"pod {pod_name}")["status"]["containerStatuses"][0]))
    autoscaler.wait_for_field(f"pod {pod_name}", ".status.containerStatuses[0].restartCount", "0")

    autoscaler.kubectl(f"delete pod {pod_name}")
    autoscaler.wait_for_rollout(f"deployment/{name}")
    (second_pod,) = autoscaler.get(f"pods --selector app={name}")["items"]
    assert "vpaUpdates" in second_pod["metadata"].get("annotations", {}), "the admission controller has not changed the new pod"
    assert_enough(second_pod["spec"]["containers"][0])
    autoscaler.kubectl(f"delete deployment,verticalpodautoscaler {name}")
