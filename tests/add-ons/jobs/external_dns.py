"""ExternalDNS sends the address of a LoadBalancer Service to BIND, as a dynamic update (RFC 2136)."""

from installation import Installation, eventually

BIND = """
apiVersion: v1
kind: ConfigMap
metadata: {{name: bind, namespace: {namespace}}}
data:
  named.conf: |
    options {{ directory "/tmp"; pid-file none; session-keyfile none; recursion no; dnssec-validation no; }};
    controls {{ }};
    zone "example.net" {{ type primary; file "/tmp/zone"; notify no; allow-update {{ any; }}; allow-transfer {{ any; }}; }};
  zone: |
    @  60 SOA ns admin 1 60 60 600 1
    @  60 NS  ns
    ns 60 A   192.0.2.53
---
apiVersion: apps/v1
kind: Deployment
metadata: {{name: bind, namespace: {namespace}}}
spec:
  selector: {{matchLabels: {{app: bind}}}}
  template:
    metadata: {{labels: {{app: bind}}}}
    spec:
      terminationGracePeriodSeconds: 1
      volumes: [{{name: config, configMap: {{name: bind}}}}]
      containers:
      - name: bind
        image: docker.io/internetsystemsconsortium/bind9:9.18
        command: [sh, -c, "cp /config/zone /tmp/ && exec /usr/sbin/named -g -c /config/named.conf"]
        volumeMounts: [{{name: config, mountPath: /config}}]
---
apiVersion: v1
kind: Service
metadata: {{name: bind, namespace: {namespace}}}
spec:
  selector: {{app: bind}}
  ports: [{{name: udp, port: 53, protocol: UDP}}, {{name: tcp, port: 53}}]
"""


def run(external_dns: Installation, round_number: int) -> None:
    name = f"web-{round_number}"
    external_dns.apply(BIND.format(namespace=external_dns.namespace))
    external_dns.apply(external_dns.web_server())
    external_dns.kubectl(f"expose deployment web --name {name} --type LoadBalancer --port 80 --target-port 8080")
    external_dns.kubectl(f"annotate service {name} external-dns.alpha.kubernetes.io/hostname={name}.example.net")
    address = external_dns.wait_for_address(f"service {name}")
    server = external_dns.get("service bind")["spec"]["clusterIP"]

    def is_published() -> None:
        answer = external_dns.kubectl(f"exec deployment/web -- nslookup -type=a {name}.example.net. {server}")
        assert f"Address: {address}\n" in answer, answer

    eventually(is_published)
