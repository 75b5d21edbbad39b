#!/usr/bin/env bash
# OpenTofu's plan is empty after the controllers have acted on what it has applied.
set -euo pipefail
# shellcheck source=tests/programs/cluster.sh
. "$(dirname "$0")/cluster.sh"

cp "$ROOT/tests/programs/opentofu.tf" .
export KUBE_CONFIG_PATH=$KUBECONFIG
tofu init -plugin-dir "$PROGRAMS/../plugins" >/dev/null
for hour in 1 2; do
    tofu apply -auto-approve -var hour=$hour >/dev/null
done
eventually_or_logs has deployment/web .spec.replicas 2
tofu plan -no-color -detailed-exitcode -var hour=2
