#!/usr/bin/env bash
# run.sh FOLDER [ARGUMENT...]: the part of scripts/checks/add-ons that runs inside the test's namespaces.
set -euo pipefail
# shellcheck source=scripts/lib/env.sh
. "$(dirname "$0")/../../scripts/lib/env.sh"
# shellcheck source=scripts/lib/engine.sh
. "$ROOT/scripts/lib/engine.sh"
# shellcheck source=scripts/lib/registry-caches.sh
. "$ROOT/scripts/lib/registry-caches.sh"
cd "$ROOT"

work=$1
forward_to_caches

# Nothing listens at this address of scripts/isolate, so queries for outside names fail at once. If a name server did not
# answer at all, Argo CD's liveness probe would time out, because gRPC looks for a TXT record.
echo "nameserver 198.19.0.2" >"$work/resolv.conf"
mount --bind "$work/resolv.conf" /etc/resolv.conf

if [[ " $* " == *" --docker "* ]]; then
    mkdir "$work/engine"
    start_engine "$work/engine"
fi
python3 -B -u tests/add-ons --folder "$@"
