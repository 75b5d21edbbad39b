#!/usr/bin/env bash
# Implements `scripts/test --changed [--dry-run] [BASE]`, which formats, lints and tests the crates that a change affects.
# The Python files in this directory make the selection, by the rules in .config/changed.toml.
set -euo pipefail
# shellcheck source=scripts/lib/env.sh
. "$(dirname "$0")/../env.sh"
# shellcheck source=scripts/lib/browser.sh
. "$ROOT/scripts/lib/browser.sh"
# shellcheck source=scripts/lib/runtime.sh
. "$ROOT/scripts/lib/runtime.sh"
# shellcheck source=scripts/lib/steps.sh
. "$ROOT/scripts/lib/steps.sh"
# shellcheck source=scripts/lib/test-tools.sh
. "$ROOT/scripts/lib/test-tools.sh"
cd "$ROOT"

need_packages git python3
need_rust
# The selection sets these variables. It writes nothing after --dry-run and --help.
runs_everything=false lints_scripts=false runs_system_tests=false crates='' filterset=''
variables=$(mktemp)
trap 'rm -f "$variables"' EXIT
python3 -B scripts/lib/changed --output "$variables" "$@"
[ -s "$variables" ] || exit 0
# shellcheck source=/dev/null
. "$variables"
rm "$variables"
if $runs_everything; then
    exec scripts/test
fi

packages=()
for crate in $crates; do
    packages+=(--package "$crate")
done

report=$ROOT/target/nextest/default/junit.xml
rm -f "$report"
remember_docker
trap 'resume_cluster; restore_docker; print_failures "$report" || print_slowest_tests "$report"; print_step_times' EXIT

step "tools"
need_test_tools
if $runs_system_tests; then
    pause_cluster
    need_free_pod_network
fi
# Under sudo, `kontiki up` would hand the tests' clusters to the caller.
unset SUDO_UID

step "format and lints"
cargo fmt "${packages[@]}" --check
if $lints_scripts; then
    scripts/lint
    scripts/test-target-dir
    python3 -B -m unittest discover --quiet --start-directory scripts/lib/changed
fi
cargo clippy "${packages[@]}" --all-targets -- -D warnings

step "build"
if $runs_system_tests; then
    # These tests run the binary. Building it together with tests gives it the same features, and so the same artifacts, as a full run.
    binary=()
    [[ " $crates " == *" kontiki "* ]] || binary=(--package kontiki)
    cargo build "${packages[@]}" "${binary[@]}" --bins --tests
    export KONTIKI=$CARGO_TARGET_DIR/debug/kontiki
    scripts/images
else
    cargo build "${packages[@]}" --tests
fi

step "tests"
# As many threads as in scripts/test.
NEXTEST_TEST_THREADS=${NEXTEST_TEST_THREADS:-$((2 * $(nproc) + 2))} cargo nextest run "${packages[@]}" --no-fail-fast --filterset "$filterset"
say "the selected tests have passed; scripts/test runs all tests"
