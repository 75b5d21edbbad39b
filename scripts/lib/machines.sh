# The rig for all suites that need several machines. Each machine is a set of Linux namespaces that looks like a Debian server
# (machines/machine.sh), and a bridge named `switch` connects the machines. Python suites use the rig through the package `testbed`.
#
# Source this file after env.sh, in a script that `run_in_namespaces` (namespaces.sh) has started, so that the machines end with the
# script. The functions keep their files in the directory $work, and $work/release must contain the files of a release.
# shellcheck shell=bash

# shellcheck source=scripts/lib/assertions.sh
. "$ROOT/scripts/lib/assertions.sh"
# shellcheck source=scripts/lib/engine.sh
. "$ROOT/scripts/lib/engine.sh"

# The network of the switch. The manual uses the same addresses, which are reserved for documentation (RFC 5737).
NET=192.0.2
# The PID of each machine's first process, by the name of the machine.
declare -A init_pids

# Creates the files that all machines share: /etc/hosts, the certificate of the ACME server, and a directory for backups.
prepare_shared_files() {
    mkdir "$work/backups"
    cp "$ROOT/scripts/lib/machines/machine.sh" "$work/"
    printf '%s\n' '127.0.0.1 localhost' "$NET.2 client acme.example.com" "$NET.10 shop.example.com" \
        "$NET.11 server-1" "$NET.12 server-2" "$NET.13 server-3" "$NET.14 server-4" >"$work/hosts"
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=acme.example.com \
        -addext subjectAltName=DNS:acme.example.com -addext basicConstraints=critical,CA:FALSE \
        -keyout "$work/acme.key" -out "$work/acme.crt" 2>/dev/null
}

start_switch() {
    prepare_shared_files
    ip link add switch up type bridge
    ip address add "$NET.1/24" dev switch
}

# as_root MACHINE COMMAND...
as_root() {
    nsenter --target "${init_pids[$1]}" --all "${@:2}"
}

# as_user MACHINE SCRIPT
as_user() {
    as_root "$1" "$work/machine.sh" run bash -ec "$2"
}

# add_link LINK PID ADDRESS: creates a veth pair. LINK is the end in this network namespace. The other end is eth0 in the namespace of
# the process, and gets the address.
add_link() {
    ip link add "$1" up type veth peer name eth0 netns "$2"
    nsenter --target "$2" --net ip -batch - <<END
link set lo up
link set eth0 up
address add $3/24 dev eth0
END
}

# connect_directly LINK PID NETWORK: connects the network namespace of a process to this one, without a switch and without a default
# route. This side gets the address NETWORK.1, and the other side NETWORK.2.
connect_directly() {
    add_link "$1" "$2" "$3.2"
    ip address add "$3.1/24" dev "$1"
}

# start_machine NAME NUMBER: boots a machine, and connects it to the switch with the address $NET.NUMBER.
start_machine() {
    local name=$1 pid
    unshare --net --mount --pid --uts --ipc --kill-child --mount-proc "$ROOT/scripts/lib/machines/init.sh" "$name" \
        "$ROOT/scripts/lib/machines/machine.sh" boot "$name" "$work" &
    pid=$!
    until [ -e "$work/$name.booted" ]; do
        kill -0 "$pid" 2>/dev/null || die "the machine $name did not start. The reason is printed above."
        sleep 0.1
    done
    init_pids[$name]=$(pgrep --parent "$pid")
    add_link "$name" "${init_pids[$name]}" "$NET.$2"
    ip link set "$name" master switch
    as_root "$name" ip route add default via "$NET.1"
}

# stop_machine NAME: cuts a machine's power. The machine loses its files, unless it has a disk at $work/NAME.disk.
stop_machine() {
    local hierarchy
    ip link delete "$1"
    kill -KILL "${init_pids[$1]}"
    rm "$work/$1.booted"
    for hierarchy in $(findmnt --list --noheadings --types cgroup,cgroup2 --output TARGET); do
        eventually_prints "" find "$hierarchy/$1" -depth -type d -delete
    done
}

# Starts Pebble, an ACME server for tests, on the machine `client`. Pebble creates a new root certificate each time it starts, so this
# function also adds that certificate to the client's trusted CAs.
start_pebble() {
    cat >"$work/pebble.json" <<END
{"pebble": {"listenAddress": ":14000", "managementListenAddress": ":15000", "httpPort": 80,
            "certificate": "$work/acme.crt", "privateKey": "$work/acme.key"}}
END
    as_root client env --ignore-environment PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 "$(command -v pebble)" \
        -config "$work/pebble.json" >"$work/pebble.log" 2>&1 &
    eventually_prints CERTIFICATE as_root client env --ignore-environment \
        bash -o pipefail -c 'curl --fail --silent https://acme.example.com:15000/roots/0 | tee -a /etc/ssl/certs/ca-certificates.crt'
}

# print_logs MACHINE...
print_logs() {
    local name
    for name in "$@"; do
        say "the logs of $name"
        as_root "$name" sh -c 'tail -n 20 /run/fake/*.log' || true
    done
    say "the log of Pebble"
    tail -n 20 "$work/pebble.log"
}

# start_machines FOLDER: boots three servers, and the machine `client`, which runs Pebble in place of Let's Encrypt. Sets $work
# to FOLDER.
start_machines() {
    local number
    work=$1
    start_switch
    for number in 1 2 3; do
        start_machine "server-$number" "1$number"
    done
    start_machine client 2
    start_pebble
}

# Starts a Docker Engine for building images, and a registry that stands in for Docker Hub. Both run in the network namespace of the
# switch, so the engine must not change the firewall. A machine gets access to the engine by running $work/use-engine.sh.
start_engine_and_mirror() {
    printf '%s\n' 'version: 0.1' "storage: {filesystem: {rootdirectory: $work/mirror}}" 'http: {addr: ":5000"}' >"$work/mirror.yaml"
    docker-registry serve "$work/mirror.yaml" >"$work/mirror.log" 2>&1 &
    mkdir "$work/engine"
    start_engine "$work/engine" --bridge none --iptables=false --ip6tables=false --registry-mirror http://127.0.0.1:5000
    "$ROOT/scripts/lib/machines/base-images.sh" "$work/engine" 127.0.0.1:5000 >/dev/null
    cp "$(command -v docker)" "$work/docker"
    echo "install $work/docker /usr/bin/; chown anna $work/engine/docker.sock; ln -s $work/engine/docker.sock /run/" >"$work/use-engine.sh"
}
