#!/usr/bin/env bash
# Boots the machines of the drill, and runs it: run.sh FOLDER [ARGUMENT...], where FOLDER/release has a release's files. scripts/checks/drill
# starts this script in namespaces of its own, with which all machines end.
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
    die "the drill failed; the reason is above the logs"
fi
