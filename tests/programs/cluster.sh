# Starts a cluster without nodes, and changes to a temporary folder. Sourced by each test of scripts/checks/programs.
# shellcheck shell=bash
# shellcheck source=scripts/lib/env.sh
. "$(dirname "${BASH_SOURCE[0]}")/../../scripts/lib/env.sh"
# shellcheck source=scripts/lib/assertions.sh
. "$ROOT/scripts/lib/assertions.sh"
# shellcheck source=scripts/lib/browser.sh
. "$ROOT/scripts/lib/browser.sh"

start_private_cluster --servers 1 --nodes 0
cd "$HOME" || exit
SERVER=$(kubectl config view --minify -o 'jsonpath={.clusters[0].cluster.server}')
export SERVER CA_FILE=$KONTIKI_DATA_DIR/pki/api-ca.crt

# Like `eventually`, but prints the logs of the test's servers after a timeout.
eventually_or_logs() {
    (eventually "$@") && return
    tail -n 15 ./*.log >&2
    exit 1
}

# has OBJECT JSONPATH VALUE
has() { [ "$(kubectl get "$1" -o "jsonpath={$2}")" = "$3" ]; }
