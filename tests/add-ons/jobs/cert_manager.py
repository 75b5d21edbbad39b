"""cert-manager orders certificates from Pebble, Let's Encrypt's test server, which checks its challenges through the built-in proxy."""

from installation import Installation, eventually

# Pebble's own certificate comes from cert-manager too.
PEBBLE = """
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: {{name: self-signed, namespace: {namespace}}}
spec: {{selfSigned: {{}}}}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {{name: pebble, namespace: {namespace}}}
spec: {{secretName: pebble, commonName: pebble, dnsNames: [pebble.{namespace}.svc], issuerRef: {{name: self-signed}}}}
---
apiVersion: v1
kind: ConfigMap
metadata: {{name: pebble, namespace: {namespace}}}
data:
  pebble.json: |
    {{"pebble": {{"listenAddress": ":14000", "managementListenAddress": ":15000", "httpPort": 80,
                "certificate": "/tls/tls.crt", "privateKey": "/tls/tls.key"}}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {{name: pebble, namespace: {namespace}}}
spec:
  selector: {{matchLabels: {{app: pebble}}}}
  template:
    metadata: {{labels: {{app: pebble}}}}
    spec:
      volumes: [{{name: config, configMap: {{name: pebble}}}}, {{name: tls, secret: {{secretName: pebble}}}}]
      containers:
      - name: pebble
        image: ghcr.io/letsencrypt/pebble:2.8.0
        args: [-config, /config/pebble.json]
        env: [{{name: PEBBLE_VA_NOSLEEP, value: "1"}}, {{name: PEBBLE_WFE_NONCEREJECT, value: "0"}}]
        readinessProbe: {{httpGet: {{scheme: HTTPS, port: 14000, path: /dir}}, timeoutSeconds: 10}}
        volumeMounts: [{{name: config, mountPath: /config}}, {{name: tls, mountPath: /tls}}]
---
apiVersion: v1
kind: Service
metadata: {{name: pebble, namespace: {namespace}}}
spec: {{selector: {{app: pebble}}, ports: [{{name: acme, port: 14000}}, {{name: management, port: 15000}}]}}
"""

# Pebble forgets its accounts when it restarts, so each round has an issuer of its own.
ISSUER = """
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: {{name: {name}, namespace: {namespace}}}
spec:
  acme:
    server: https://pebble.{namespace}.svc:14000/dir
    skipTLSVerify: true
    privateKeySecretRef: {{name: {name}-account}}
    solvers: [{{http01: {{ingress: {{ingressClassName: kontiki}}}}}}]
"""

INGRESS = """
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {{name: {name}, namespace: {namespace}}}
spec:
  ingressClassName: kontiki
  tls: [{{hosts: [{host}], secretName: {name}-tls}}]
  rules:
  - host: {host}
    http: {{paths: [{{path: /, pathType: Prefix, backend: {{service: {{name: web, port: {{number: 80}}}}}}}}]}}
"""

# A headless Service stands in for the public DNS record that leads to the Ingress.
RECORD = """
apiVersion: v1
kind: Service
metadata: {{name: {name}, namespace: {namespace}}}
spec: {{clusterIP: None, ports: [{{port: 80}}]}}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {{name: {name}, namespace: {namespace}, labels: {{kubernetes.io/service-name: {name}}}}}
addressType: IPv4
endpoints: [{{addresses: [{address}]}}]
ports: [{{port: 80}}]
"""


def run(manager: Installation, round_number: int) -> None:
    name = f"shop-{round_number}"
    host = f"{name}.{manager.namespace}.svc.cluster.local"
    fields = {"name": name, "namespace": manager.namespace, "host": host}
    manager.apply(manager.web_server())
    manager.apply(PEBBLE.format(**fields))
    manager.wait_for_rollout("deployment/pebble")
    manager.apply(ISSUER.format(**fields))
    manager.apply(INGRESS.format(**fields))
    address = manager.wait_for_address(f"ingress {name}")
    manager.apply(RECORD.format(address=address, **fields))
    manager.kubectl(f"annotate ingress {name} cert-manager.io/issuer={name}")
    manager.wait_for_condition(f"certificate {name}-tls", "Ready")

    root = f"/api/v1/namespaces/{manager.namespace}/services/https:pebble:15000/proxy/roots/0"
    eventually(lambda: manager.kubectl(f"get --raw {root} >pebble-root.crt"))
    manager.wait_for_page(f"--cacert pebble-root.crt --resolve {host}:443:{address} https://{host}/", "hello from web")
