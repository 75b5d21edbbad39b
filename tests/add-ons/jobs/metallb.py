"""MetalLB announces an address of its own pool, at which the client's machine reaches a Service."""

from installation import Installation
from testbed.cluster import NET

POOL = f"""
apiVersion: metallb.io/v1beta1
kind: IPAddressPool
metadata: {{name: lan, namespace: metallb-system}}
spec: {{addresses: [{NET}.41-{NET}.42]}}
---
apiVersion: metallb.io/v1beta1
kind: L2Advertisement
metadata: {{name: lan, namespace: metallb-system}}
"""


def run(metallb: Installation, round_number: int) -> None:
    metallb.apply(POOL)
    metallb.apply(metallb.web_server())
    metallb.kubectl(f"expose deployment web --name web-{round_number} --type LoadBalancer --port 80 --target-port 8080")
    for number in range(1, round_number + 1):
        address = metallb.wait_for_address(f"service web-{number}")
        assert address == f"{NET}.4{number}", f"the address {address} is not the next one of MetalLB's pool"
        metallb.wait_for_page(f"http://{address}/", "hello from web")
