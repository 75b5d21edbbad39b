#!/usr/bin/env bash
# run.sh FOLDER [ARGUMENT...]: the part of scripts/checks/soak that runs inside the test's namespaces.
set -euo pipefail
# shellcheck source=scripts/lib/env.sh
. "$(dirname "$0")/../../scripts/lib/env.sh"
# shellcheck source=scripts/lib/machines.sh
. "$ROOT/scripts/lib/machines.sh"
cd "$ROOT"

work=$1
start_engine_and_mirror
python3 -B -u tests/soak --folder "$@"
