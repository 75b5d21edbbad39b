# Machines made of namespaces, on one switch. Sourced after env.sh and checks.sh, by a script that has namespaces of its own.
# shellcheck shell=bash

# The tutorial's addresses, which are reserved for documentation (RFC 5737).
NET=192.0.2
declare -A init_pids

# The files that all machines see: their names, the ACME server's certificate, and the network file system for backups.
prepare_shared_files() {
    mkdir "$work/backups"
    cp tests/tutorial/machine.sh "$work/"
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

# follow_page PAGE MACHINES [FLAG...]: the first of the machines, which are separated by spaces, runs the commands for which the page
# names none. The flags are those of tests/tutorial/__main__.py.
follow_page() {
    local name flags=()
    for name in $2; do
        flags+=(--machine "$name" "nsenter --target ${init_pids[$name]} --all $work/machine.sh run")
    done
    python3 -B -u tests/tutorial "$1" "${flags[@]}" "${@:3}" \
        --replace ADDRESS "$work/release" --replace letsencrypt https://acme.example.com:14000/dir
}

# start_machine NAME NUMBER: boots a machine, and connects it to the switch with this last byte of its address.
start_machine() {
    local name=$1 pid
    unshare --net --mount --pid --uts --ipc --kill-child --mount-proc tests/kubelet-differential/namespaces.sh "$name" \
        "$ROOT/tests/tutorial/machine.sh" boot "$name" "$work" &
    pid=$!
    until [ -e "$work/$name.booted" ]; do
        kill -0 "$pid" 2>/dev/null || die "the machine $name did not start; the reason is above"
        sleep 0.1
    done
    init_pids[$name]=$(pgrep --parent "$pid")
    ip link add "$name" master switch up type veth peer name eth0 netns "${init_pids[$name]}"
    as_root "$name" ip -batch - <<END
link set lo up
link set eth0 up
address add $NET.$2/24 dev eth0
route add default via $NET.1
END
}

# stop_machine NAME: cuts a machine's power. Unless it has a disk, it starts again without its files.
stop_machine() {
    local hierarchy
    ip link delete "$1"
    kill -KILL "${init_pids[$1]}"
    rm "$work/$1.booted"
    for hierarchy in $(findmnt --list --noheadings --types cgroup,cgroup2 --output TARGET); do
        eventually_prints "" find "$hierarchy/$1" -depth -type d -delete
    done
}

# Pebble creates a new root certificate at each start, which the reader's computer then has to trust.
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

# start_machines FOLDER: boots three servers, and the machine `client`, which runs Pebble in place of Let's Encrypt. FOLDER/release has a
# release's files.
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

# The reader's Docker Engine, and a mirror in place of the public registry. Both run beside the switch, whose rules they leave alone.
# Needs engine.sh. A machine gets the engine by running $work/use-engine.sh.
start_engine_and_mirror() {
    printf '%s\n' 'version: 0.1' "storage: {filesystem: {rootdirectory: $work/mirror}}" 'http: {addr: ":5000"}' >"$work/mirror.yaml"
    docker-registry serve "$work/mirror.yaml" >"$work/mirror.log" 2>&1 &
    mkdir "$work/engine"
    start_engine "$work/engine" --bridge none --iptables=false --ip6tables=false --registry-mirror http://127.0.0.1:5000
    tests/tutorial/base-images.sh "$work/engine" 127.0.0.1:5000 >/dev/null
    cp "$(command -v docker)" "$work/docker"
    echo "install $work/docker /usr/bin/; chown anna $work/engine/docker.sock; ln -s $work/engine/docker.sock /run/" >"$work/use-engine.sh"
}
