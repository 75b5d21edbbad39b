# `scripts/checks/guest power-cuts`, outside of the guest. Sourced by scripts/checks/guest; guest-power.sh is the part in the guest.
#
# A cut is a reset by qemu: the guest loses its memory, with all that it has not sent to its disks. What must not depend on these
# disks is on this machine: the registry, and the list of committed rows, which the database's client prints to a serial port.
# shellcheck shell=bash

REGISTRY_PORT=$((PORT + 1))
# The longest time from the creation of a pod to the cut. It covers the pull, and the 30 s for which Linux keeps data unwritten.
CUT_WITHIN_SECONDS=35
registry_pid=''

start_registry() {
    echo "{version: 0.1, storage: {filesystem: {rootdirectory: $DIR/registry}}, http: {addr: '127.0.0.1:$REGISTRY_PORT'}}" \
        >"$DIR/registry.yaml"
    docker-registry serve "$DIR/registry.yaml" >"$DIR/registry.log" 2>&1 &
    registry_pid=$!
    curl --silent --fail --noproxy '*' --retry 30 --retry-delay 1 --retry-connrefused "http://127.0.0.1:$REGISTRY_PORT/v2/" >/dev/null
}

# push_image NAME: moves an image from the Docker Engine to the registry.
push_image() {
    docker push --quiet "127.0.0.1:$REGISTRY_PORT/$1" >/dev/null
    docker rmi "127.0.0.1:$REGISTRY_PORT/$1" >/dev/null
}

# push_files TAG: pushes an image with new random files and their checksums.
push_files() {
    local files=$DIR/files
    install -D /bin/busybox "$files/bin/sh"
    head -c 4M /dev/urandom | split --bytes 64K - "$files/file-"
    (cd "$files" && md5sum file-* >sums)
    tar -C "$files" -c . | docker import - "127.0.0.1:$REGISTRY_PORT/files:$1" >/dev/null
    push_image "files:$1"
}

# A cut can truncate the last line, and the next boot then continues it.
committed_rows() {
    grep -aoE '<[0-9a-f-]{36}>' "$DIR/rows.log" | sort || true
}

await_new_rows() {
    local deadline=$((SECONDS + BOOT_SECONDS)) before
    before=$(committed_rows | wc -l)
    until [ "$(committed_rows | wc -l)" -gt "$before" ]; do
        [ "$SECONDS" -lt "$deadline" ] || die "the database accepts no rows; the guest's logs are in $DIR/journal.log"
        sleep 1
    done
}

# cut_power_within SECONDS
cut_power_within() {
    local delay=$((RANDOM % $1))
    sleep "$delay"
    echo system_reset >"$DIR/monitor.in"
    echo "cut the power after $delay s"
}

end_power_cuts() {
    save_journal
    [ -z "$registry_pid" ] || kill "$registry_pid"
    down
}

prepare_power_cuts() {
    need_docker
    need_registry
    need_postgresql
    need_packages busybox-static curl
    # The guest finds the registry at this address.
    NIC_OPTIONS=",guestfwd=tcp:10.0.2.100:5000-cmd:busybox nc 127.0.0.1 $REGISTRY_PORT" boot_with_package
    start_registry
    "$ROOT/tests/support/postgres-image.sh" "$DIR/postgres" "127.0.0.1:$REGISTRY_PORT/postgres:v1" >/dev/null
    push_image postgres:v1
    tar -C "$DIR" -c postgres | run tar -C /srv -x
    inside install_on_late_disk
    inside start_database
    await_new_rows
}

# power_cuts COUNT SEED
power_cuts() {
    local cuts=0 id began tag lost recovery_seconds=0
    say "$1 power cuts, seed $2"
    RANDOM=$2
    while [ "$cuts" -lt "$1" ]; do
        tag=v$((++cuts))
        id=$(boot_id)
        push_files "$tag"
        inside "pull_files $tag"
        cut_power_within "$CUT_WITHIN_SECONDS"
        # Half of the recoveries are interrupted by another cut.
        while ((cuts < $1 && recovery_seconds > 0 && RANDOM % 2)); do
            cut_power_within "$recovery_seconds"
            cuts=$((cuts + 1))
        done
        began=$SECONDS
        await_boot "$id"
        await_new_rows
        recovery_seconds=$((SECONDS - began))
        committed_rows >"$DIR/committed"
        lost=$(inside stored_rows | sort | comm -13 - "$DIR/committed" | wc -l)
        [ "$lost" = 0 ] || die "$lost committed rows are lost"
        inside "check_after_power_cut $tag"
        echo "ok: cut $cuts: the database is back after $recovery_seconds s, with all $(wc -l <"$DIR/committed") committed rows"
    done
    inside check_services_waited
    say "passed: $1 power cuts"
}
