"""Argo CD follows a Git repository in the cluster."""

from installation import Installation, eventually

# Argo CD's own image has Git.
SERVER = """
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{name: git, namespace: {namespace}}}
spec: {{accessModes: [ReadWriteOnce], resources: {{requests: {{storage: 100Mi}}}}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {{name: git, namespace: {namespace}}}
spec:
  selector: {{matchLabels: {{app: git}}}}
  template:
    metadata: {{labels: {{app: git}}}}
    spec:
      terminationGracePeriodSeconds: 1
      volumes: [{{name: git, persistentVolumeClaim: {{claimName: git}}}}]
      containers:
      - name: git
        image: quay.io/argoproj/argocd:v{version}
        command: [sh, -c, "git init --initial-branch main /git/shop && exec git daemon --export-all --base-path=/git"]
        readinessProbe: {{exec: {{command: [test, -d, /git/shop/.git]}}, timeoutSeconds: 10}}
        volumeMounts: [{{name: git, mountPath: /git}}]
---
apiVersion: v1
kind: Service
metadata: {{name: git, namespace: {namespace}}}
spec: {{selector: {{app: git}}, ports: [{{port: 9418}}]}}
"""

PROJECT = """
apiVersion: argoproj.io/v1alpha1
kind: AppProject
metadata: {{name: shop, namespace: argocd}}
spec:
  sourceRepos: ["*"]
  destinations: [{{server: "https://kubernetes.default.svc", namespace: {namespace}}}]
"""

APPLICATION = """
apiVersion: argoproj.io/v1alpha1
kind: Application
metadata: {{name: shop, namespace: argocd, finalizers: [resources-finalizer.argocd.argoproj.io]}}
spec:
  project: shop
  source: {{repoURL: "git://git.{namespace}.svc/shop", targetRevision: main, path: .}}
  destination: {{server: "https://kubernetes.default.svc", namespace: {namespace}}}
  syncPolicy: {{automated: {{prune: true, selfHeal: true}}}}
"""

COMMIT = "cd /git/shop; cat >web.yaml; git add .; git -c user.name=Anna -c user.email=anna@example.com commit -qm Web; git rev-parse HEAD"


def run(argo: Installation, round_number: int) -> None:
    web = f"web-{round_number}"
    application = "application shop --namespace argocd"
    argo.apply(SERVER.format(namespace=argo.namespace, version=argo.add_on.version))
    argo.wait_for_rollout("deployment/git")
    commit = argo.kubectl(f"exec --stdin deployment/git -- sh -ec '{COMMIT}'", argo.web_server(web)).strip()
    argo.apply(PROJECT.format(namespace=argo.namespace))
    argo.apply(APPLICATION.format(namespace=argo.namespace))

    def has_synced() -> None:
        # Argo CD itself would poll the repository only every few minutes.
        argo.kubectl(f"annotate {application} --overwrite argocd.argoproj.io/refresh=normal")
        status = argo.get(application).get("status", {})
        assert status.get("sync", {}).get("revision") == commit, status.get("conditions")

    eventually(has_synced)
    argo.wait_for_output("get services --output name", f"service/git\nservice/{web}")
    argo.wait_for_field(application, ".status.sync.status", "Synced")
    argo.wait_for_field(application, ".status.health.status", "Healthy")
    argo.kubectl(f"delete service {web}")
    argo.wait_for_field(f"service {web}", ".metadata.name", web)
