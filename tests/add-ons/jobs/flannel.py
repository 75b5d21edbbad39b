"""Flannel replaces the built-in pod network. Pods on all nodes reach each other, and a Service by its name."""

from installation import BUSYBOX, Installation

SERVERS = """
apiVersion: apps/v1
kind: DaemonSet
metadata: {{name: {name}, namespace: {namespace}}}
spec:
  selector: {{matchLabels: {{app: {name}}}}}
  template:
    metadata: {{labels: {{app: {name}}}}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{{name: web, image: "{image}", command: [sh, -c, "hostname >/tmp/index.html; exec httpd -f -h /tmp"]}}]
"""


def run(flannel: Installation, round_number: int) -> None:
    name = f"web-{round_number}"
    for node in flannel.nodes():
        # Flannel's instructions ask for the reference plugins, to which it delegates.
        flannel.cluster.as_root(node, "cp --update /usr/lib/cni/{bridge,host-local,portmap,loopback} /opt/cni/bin/")
    flannel.apply(SERVERS.format(name=name, namespace=flannel.namespace, image=BUSYBOX))
    flannel.apply(flannel.web_server())
    flannel.wait_for_rollout(f"daemonset/{name}")

    pods = flannel.get(f"pods --selector app={name}")["items"]
    assert len(pods) == len(flannel.nodes()), f"only {len(pods)} nodes have a pod"
    for client in pods:
        request = f"exec {client['metadata']['name']} -- timeout 10 wget -qO-"
        flannel.wait_for_output(f"{request} http://web/", "hello from web")
        for server in pods:
            flannel.wait_for_output(f"{request} http://{server['status']['podIP']}/", server["metadata"]["name"])
        ports = flannel.cluster.as_root(client["spec"]["nodeName"], "ip link show master cni0")
        assert ports, "Flannel's bridge has no pod"
