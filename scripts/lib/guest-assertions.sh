# The assertions of scripts/checks/guest. Sourced by guest.sh in the guest, and by guest-cluster.sh outside of it.
# shellcheck shell=bash

# An emulated processor is ten to twenty times slower than the real one.
WAIT_SECONDS=600
POLL_SECONDS=3

fail() {
    echo "FAILED: $*" >&2
    kubectl get nodes,pods -o wide >&2 || true
    exit 1
}

# expect WHAT PATTERN COMMAND...: the output of a command must match a glob.
expect() {
    local what=$1 pattern=$2 output
    output=$("${@:3}" 2>&1) || true
    # shellcheck disable=SC2053 # The pattern is a glob.
    [[ $output = $pattern ]] || fail "$what: expected '$pattern', got '$output'"
    echo "ok: $what"
}

# await WHAT PATTERN COMMAND...: repeats a command until its output matches a glob.
await() {
    local what=$1 pattern=$2 deadline=$((SECONDS + WAIT_SECONDS)) output
    # shellcheck disable=SC2053 # The pattern is a glob.
    until output=$("${@:3}" 2>&1) && [[ $output = $pattern ]]; do
        [ "$SECONDS" -lt "$deadline" ] || fail "$what: expected '$pattern' within $WAIT_SECONDS s, got '$output'"
        sleep "$POLL_SECONDS"
    done
    echo "ok: $what"
}
