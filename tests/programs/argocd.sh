#!/usr/bin/env bash
# Argo CD syncs a repository and its next commit, sees no drift after the controllers have acted, and reverts a real one.
set -euo pipefail
# shellcheck source=tests/programs/cluster.sh
. "$(dirname "$0")/cluster.sh"

# These stand in for the definitions in Argo CD's manifests.
for kind in Application AppProject; do
    kubectl create -f - <<END
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: ${kind,,}s.argoproj.io}
spec:
  group: argoproj.io
  scope: Namespaced
  names: {plural: ${kind,,}s, kind: $kind}
  versions:
  - {name: v1alpha1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
END
done
kubectl wait --for condition=Established crd/{applications,appprojects}.argoproj.io
kubectl create configmap argocd-cm
kubectl create secret generic argocd-secret --from-literal server.secretkey=test
kubectl label configmap/argocd-cm secret/argocd-secret app.kubernetes.io/part-of=argocd

git init -q -b main site
kubectl create deployment web --image web:1 --dry-run=client -o json | jq 'del(.spec.replicas)' >site/web.json
kubectl create service clusterip web --tcp 80 --dry-run=client -o yaml >site/service.yaml
cat >site/autoscaler.yaml <<END
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: web}
spec: {minReplicas: 2, maxReplicas: 3, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}}
END
commit_schedule() {
    kubectl create cronjob report --image report:1 --schedule "$1" --dry-run=client -o yaml >site/report.yaml
    git -C site add .
    git -C site -c user.name=test -c user.email=test@example.com commit -q -m "$1"
}
commit_schedule "0 1 1 1 *"

kubectl create -f - <<END
apiVersion: argoproj.io/v1alpha1
kind: AppProject
metadata: {name: default}
spec: {sourceRepos: ["*"], destinations: [{server: "*", namespace: "*"}]}
---
apiVersion: argoproj.io/v1alpha1
kind: Application
metadata: {name: site}
spec:
  project: default
  source: {repoURL: "file://$PWD/site", path: ., targetRevision: main}
  destination: {server: "https://kubernetes.default.svc", namespace: default}
  syncPolicy: {automated: {selfHeal: true}}
END

# Debian's redis-server is a link to this program, in a package that would start a service.
(exec -a redis-server redis-check-rdb --bind 127.0.0.1 --save "") >redis.log 2>&1 &
export ARGOCD_FAKE_IN_CLUSTER=true ARGOCD_GPG_ENABLED=false TMPDIR=$PWD
ARGOCD_BINARY_NAME=argocd-repo-server argocd --redis 127.0.0.1:6379 >repo-server.log 2>&1 &
ARGOCD_BINARY_NAME=argocd-application-controller argocd --redis 127.0.0.1:6379 --repo-server 127.0.0.1:8081 \
    --app-resync 5 --app-resync-jitter 0 >controller.log 2>&1 &

eventually_or_logs has deployment/web .spec.replicas 2
commit_schedule "0 2 1 1 *"
kubectl annotate application/site argocd.argoproj.io/refresh=hard
eventually_or_logs has cronjob/report .spec.schedule "0 2 1 1 *"
kubectl set image deployment/web web=web:2
eventually_or_logs has deployment/web '.spec.template.spec.containers[0].image' web:1
eventually_or_logs has application/site .status.sync.status Synced
