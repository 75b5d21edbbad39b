"""Multus gives pods a macvlan interface on the machines' own link, and leaves their first interface to the built-in network."""

import json
from functools import partial

from installation import BUSYBOX, Installation, eventually

NETWORK = """
apiVersion: k8s.cni.cncf.io/v1
kind: NetworkAttachmentDefinition
metadata: {{name: storage, namespace: {namespace}}}
spec:
  config: |
    {{"cniVersion": "0.3.1", "type": "macvlan", "master": "eth0", "capabilities": {{"ips": true}}, "ipam": {{"type": "static"}}}}
"""

POD = """
apiVersion: v1
kind: Pod
metadata:
  name: {name}
  namespace: {namespace}
  annotations:
    k8s.v1.cni.cncf.io/networks: '[{{"name": "storage", "ips": ["{address}/24"]}}]'
spec:
  nodeSelector: {{kubernetes.io/hostname: {node}}}
  terminationGracePeriodSeconds: 1
  containers: [{{name: web, image: "{image}", command: [sh, -c, "hostname >/tmp/index.html; exec httpd -f -h /tmp"]}}]
"""


def run(multus: Installation, round_number: int) -> None:
    client = f"client-{round_number}"
    server = f"server-{round_number}"
    addresses = {client: f"198.51.100.{round_number}1", server: f"198.51.100.{round_number}2"}
    for node in multus.nodes():
        # Multus delegates to the reference plugins, and does not install them.
        multus.cluster.as_root(node, "cp --update /usr/lib/cni/{macvlan,static} /opt/cni/bin/")
        # Multus' pod has no readiness probe, and a pod that starts before this file exists gets only one interface.
        eventually(partial(multus.cluster.as_root, node, "ls /etc/cni/net.d/00-multus.conf"))
    multus.apply(NETWORK.format(namespace=multus.namespace))
    multus.apply(multus.web_server())
    for name, node in zip(addresses, multus.nodes(), strict=False):
        multus.apply(POD.format(name=name, namespace=multus.namespace, address=addresses[name], node=node, image=BUSYBOX))

    request = f"exec {client} -- timeout 10 wget -qO-"
    multus.wait_for_output(f"{request} http://{addresses[server]}/", server)
    multus.wait_for_output(f"{request} http://web/", "hello from web")
    multus.wait_for_condition(f"pod {server}", "Ready")
    pod = multus.get(f"pod {server}")
    networks = json.loads(pod["metadata"]["annotations"]["k8s.v1.cni.cncf.io/network-status"])
    assert [it["ips"] for it in networks] == [[pod["status"]["podIP"]], [addresses[server]]], networks
    # A drain refuses to evict a pod without an owner.
    multus.kubectl(f"delete pod {client} {server}")
