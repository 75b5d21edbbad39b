#!/usr/bin/env bash
# Boots the drill's machines, and runs the drill: run.sh FOLDER [ARGUMENT...]. FOLDER/release must contain the files of a release.
# scripts/checks/drill starts this script in new namespaces, so all machines end with it.
set -euo pipefail
# shellcheck source=scripts/lib/env.sh
. "$(dirname "$0")/../../scripts/lib/env.sh"
# shellcheck source=scripts/lib/machines.sh
. "$ROOT/scripts/lib/machines.sh"
cd "$ROOT"

start_machines "$1"
start_machine worker-1 21
start_machine worker-2 22
machine_flags=()
for name in "${!init_pids[@]}"; do
    machine_flags+=(--machine "$name" "${init_pids[$name]}")
done
if ! python3 -B -u tests/drill --folder "$work" "${machine_flags[@]}" "${@:2}"; then
    print_logs server-{1,2,3} worker-{1,2}
    die "the drill failed. The reason is printed above the logs."
fi
