"""Knative Serving routes through the built-in Gateway. Each round is a new revision, which a request wakes from zero pods."""

import json
import shlex
from functools import partial

from installation import Installation, eventually

GATEWAY = """
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {{name: {name}, namespace: {namespace}}}
spec:
  gatewayClassName: kontiki
  listeners: [{{name: http, port: 80, protocol: HTTP}}]
"""

SERVICE = """
apiVersion: serving.knative.dev/v1
kind: Service
metadata: {{name: shop, namespace: {namespace}}}
spec:
  template:
    metadata:
      name: {revision}
      annotations: {{autoscaling.knative.dev/window: 6s}}
    spec:
      # This is also the pod's grace period, and httpd ignores SIGTERM.
      timeoutSeconds: 45
      containers:
      - image: {image}
        command: [sh, -c, "echo hello from $K_REVISION >/tmp/index.html; exec httpd -f -p $PORT -h /tmp"]
"""


def configure(serving: Installation) -> None:
    """Every installation of Knative Serving has to name its network layer and its domain."""
    gateways = {}
    for name in ["external", "local"]:
        serving.apply(GATEWAY.format(name=name, namespace=serving.namespace))
        gateways[f"{name}-gateways"] = json.dumps([{"class": "kontiki", "gateway": f"{serving.namespace}/{name}"}])
    settings = {
        "config-network": {"ingress-class": "gateway-api.ingress.networking.knative.dev"},
        "config-gateway": gateways,
        "config-domain": {"example.com": ""},
    }
    for name in serving.add_on.config_maps:
        patch = shlex.quote(json.dumps({"data": settings[name]}))
        command = f"patch configmap {name} --namespace {serving.home} --patch {patch}"
        eventually(partial(serving.kubectl, command))


def image_with_digest(serving: Installation) -> str:
    """Knative would ask the registry for a tag's digest, and only the nodes know the test's mirrors."""
    serving.apply(serving.web_server())
    serving.wait_for_rollout("deployment/web")
    pod = serving.get("pods --selector app=web --field-selector status.phase=Running")["items"][0]
    return pod["status"]["containerStatuses"][0]["imageID"]


def run(serving: Installation, round_number: int) -> None:
    revision = f"shop-{round_number}"
    if round_number == 1:
        configure(serving)
    serving.apply(SERVICE.format(revision=revision, namespace=serving.namespace, image=image_with_digest(serving)))
    serving.wait_for_field("ksvc shop", ".status.traffic[*].revisionName", revision)
    serving.wait_for_condition("ksvc shop", "Ready")
    address = serving.get("gateway external")["status"]["addresses"][0]["value"]
    request = f"--header 'Host: shop.{serving.namespace}.example.com' http://{address}/"
    serving.wait_for_page(request, f"hello from {revision}")

    serving.wait_for_output(f"get pods --selector serving.knative.dev/revision={revision} --output name", "")
    # The activator holds this one request until a pod is ready.
    page = serving.cluster.sh(f"curl --max-time 60 {request}")
    assert page.strip() == f"hello from {revision}", page
