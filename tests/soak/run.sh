#!/usr/bin/env bash
# run.sh FOLDER [ARGUMENT...]: the part of scripts/checks/soak that runs in its namespaces.
set -euo pipefail
# shellcheck source=scripts/lib/env.sh
. "$(dirname "$0")/../../scripts/lib/env.sh"
# shellcheck source=scripts/lib/engine.sh
. "$ROOT/scripts/lib/engine.sh"
# shellcheck source=tests/tutorial/machines.sh
. "$ROOT/tests/tutorial/machines.sh"
cd "$ROOT"

work=$1
start_engine_and_mirror
PYTHONPATH=tests/drill:tests/standby:tests/tutorial python3 -B -u tests/soak --folder "$@"
