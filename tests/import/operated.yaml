# What the operator of scripts/checks/import would have created. Its webhook has no ready pod, and so refuses every Cache.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: sessions
  namespace: shop
  ownerReferences: [{apiVersion: example.com/v1, kind: Cache, name: sessions, uid: CACHE_UID, controller: true}]
spec:
  selector: {matchLabels: {app: sessions}}
  template:
    metadata: {labels: {app: sessions}}
    spec:
      containers: [{name: cache, image: "kontiki-sample:v1"}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: operator}
webhooks:
  - name: caches.example.com
    admissionReviewVersions: [v1]
    sideEffects: None
    clientConfig: {service: {namespace: operators, name: operator}}
    rules: [{apiGroups: [example.com], apiVersions: [v1], resources: [caches, caches/status], operations: [CREATE, UPDATE]}]
