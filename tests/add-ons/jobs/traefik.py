"""Traefik serves an Ingress of its class, and one of its own routes that adds a header."""

from installation import Installation

ROUTES = """
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {{name: {name}, namespace: {namespace}}}
spec:
  ingressClassName: traefik
  rules:
  - host: {name}.example.com
    http: {{paths: [{{path: /, pathType: Prefix, backend: {{service: {{name: web, port: {{number: 80}}}}}}}}]}}
---
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {{name: {name}, namespace: {namespace}}}
spec: {{headers: {{customResponseHeaders: {{X-Round: {name}}}}}}}
---
apiVersion: traefik.io/v1alpha1
kind: IngressRoute
metadata: {{name: {name}, namespace: {namespace}}}
spec:
  entryPoints: [websecure]
  routes: [{{match: "Host(`{name}.example.org`)", middlewares: [{{name: {name}}}], services: [{{name: web, port: 80}}]}}]
"""


def run(traefik: Installation, round_number: int) -> None:
    name = f"round-{round_number}"
    traefik.apply(traefik.web_server())
    traefik.apply(ROUTES.format(name=name, namespace=traefik.namespace))
    address = traefik.wait_for_address(f"service traefik --namespace {traefik.home}")
    traefik.wait_for_field(f"ingress {name}", ".status.loadBalancer.ingress[*].ip", address)
    traefik.wait_for_page(f"--header 'Host: {name}.example.com' http://{address}/", "hello from web")
    traefik.wait_for_page(f"--insecure --header 'Host: {name}.example.org' https://{address}/", "hello from web", f"x-round: {name}")
