# The sample by way of the Gateway API: http://gate.example.com/shop/ goes to its pods, who see the path without /shop.
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: sample}
spec:
  gatewayClassName: kontiki
  listeners:
  - {name: http, port: 80, protocol: HTTP, hostname: gate.example.com}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: sample}
spec:
  parentRefs: [{name: sample}]
  rules:
  - matches: [{path: {type: PathPrefix, value: /shop}}]
    filters:
    - type: URLRewrite
      urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /}}
    backendRefs:
    - {name: sample, port: 80}
