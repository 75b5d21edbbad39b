#!/usr/bin/env bash
# Follows docs/start/servers.md on machines made of namespaces: servers.sh FOLDER, where FOLDER/release has a release's files.
# scripts/test-tutorial starts this script in namespaces of its own, with which all machines end.
set -euo pipefail
# shellcheck source=scripts/lib/env.sh
. "$(dirname "$0")/../../scripts/lib/env.sh"
# shellcheck source=scripts/lib/machines.sh
. "$ROOT/scripts/lib/machines.sh"
# shellcheck source=tests/tutorial/follow.sh
. "$ROOT/tests/tutorial/follow.sh"
cd "$ROOT"

start_machines "$1"
prepare_laptop server-{1,2,3}
if ! follow_page docs/start/servers.md client; then
    print_logs server-{1,2,3}
    die "a step of docs/start/servers.md failed. It is printed above the logs."
fi
