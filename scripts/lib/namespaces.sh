# Runs a test in new namespaces, so that its processes, mounts and files disappear when it ends. Sourced after env.sh, not run.
# shellcheck shell=bash

test_cgroup=kontiki-differential-$$
# The Python suites import the package `testbed`.
export PYTHONPATH=$ROOT/scripts/lib

# make_work_dir NAME: sets $work to a new directory, and sets an EXIT trap that removes it.
make_work_dir() {
    work=$(mktemp -d "/var/tmp/kontiki-$1-XXXXXX")
    trap 'rm -rf --one-file-system "$work"' EXIT
    # The user of the test's machines is not root.
    chmod 755 "$work"
}

# make_release FOLDER: packs $KONTIKI into FOLDER/release, from which the test's machines install it.
make_release() {
    "$ROOT/scripts/release" --only tar --binary "$KONTIKI" --allow-unportable --out "$1/release" >/dev/null 2>"$1/release.log" ||
        die "failed to make the archive: $(tail -n 5 "$1/release.log")"
}

# run_in_namespaces COMMAND...: needs root. It sets an EXIT trap that removes the command's cgroups, so call it in a subshell if you
# have a trap of your own.
run_in_namespaces() {
    trap 'jobs -pr | xargs -r kill -KILL; remove_test_cgroups' EXIT
    "$ROOT/scripts/isolate" unshare --mount --pid --uts --ipc --kill-child --mount-proc \
        "$ROOT/scripts/lib/machines/init.sh" "$test_cgroup" "$@" &
    wait $!
}

remove_test_cgroups() {
    local hierarchy deadline=$((SECONDS + 30))
    for hierarchy in $(findmnt --list --noheadings --types cgroup,cgroup2 --output TARGET); do
        while [ -d "$hierarchy/$test_cgroup" ] && ! find "$hierarchy/$test_cgroup" -depth -type d -delete 2>/dev/null; do
            [ "$SECONDS" -lt "$deadline" ] || die "cannot remove the cgroup $hierarchy/$test_cgroup"
            sleep 0.2
        done
    done
}
