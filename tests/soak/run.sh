#!/usr/bin/env bash
# run.sh PROGRAM FOLDER [ARGUMENT...]: the part of scripts/checks/soak and scripts/checks/upgrade that runs inside the test's namespaces.
set -euo pipefail
# shellcheck source=scripts/lib/env.sh
. "$(dirname "$0")/../../scripts/lib/env.sh"
# shellcheck source=scripts/lib/machines.sh
. "$ROOT/scripts/lib/machines.sh"
# shellcheck source=scripts/lib/registry-caches.sh
. "$ROOT/scripts/lib/registry-caches.sh"
cd "$ROOT"

work=$2
[ ! -d "$work/caches" ] || forward_to_caches
start_engine_and_mirror
python3 -B -u "$1" --folder "${@:2}"
