# `scripts/checks/guest cluster`: follows the manual to set up two guests over SSH, and to keep a standby volume on them. Sourced by
# scripts/checks/guest.
#
#   scripts/checks/guest cluster                           boots the guests, runs all steps, and removes the guests
#   scripts/checks/guest cluster up                        only boots them
#   scripts/checks/guest cluster check [STEP...]           runs all steps of guest-cluster-steps.sh, or some
#   scripts/checks/guest cluster run GUEST [COMMAND...]    runs a shell command in a guest, or opens a shell
#   scripts/checks/guest cluster down                      removes the guests
#
# server-1 has firewalld, and becomes a replica and a node. server-2 has ufw, and becomes a node. Both are plugged into a bridge in a
# network namespace that has no other link. That namespace is the administrator's computer, where `kontiki` and `kubectl` run.
# shellcheck shell=bash
# shellcheck disable=SC2034,SC2153 # scripts/checks/guest sets ROOT, and reads the variables that this file overrides.

# shellcheck source=scripts/lib/guest-assertions.sh
. "$ROOT/scripts/lib/guest-assertions.sh"
# shellcheck source=scripts/lib/guest-cluster-steps.sh
. "$ROOT/scripts/lib/guest-cluster-steps.sh"
# shellcheck source=scripts/lib/namespaces.sh
. "$ROOT/scripts/lib/namespaces.sh"

STEPS=(firewalls install standby restart drain reboot doctor)
GUESTS=(server-1 server-2)
declare -A ADDRESSES=([server-1]=192.0.2.11 [server-2]=192.0.2.12)
GATEWAY=192.0.2.1
VIRTUAL_IP=192.0.2.10
NAMESPACE=kontiki-guest-cluster
IN_NAMESPACE=(nsenter "--net=/run/netns/$NAMESPACE")
# The administrator's home directory. It also has a directory for each guest.
CLUSTER_DIR=/var/tmp/kontiki-guest-cluster
IMAGE=kontiki-guest-writer:v1

# These guests have a disk of their own, because they must lack Docker and nftables.
CACHE+=-cluster
PACKAGES=apparmor,dbus,firewalld,initramfs-tools,iproute2,kmod,linux-image-cloud-$ARCH,openssh-server,procps,sudo,systemd,systemd-sysv,udev,ufw
QEMU=("${IN_NAMESPACE[@]}" "${QEMU[@]}")
# A login takes an emulated processor several seconds, so the commands for a guest share one connection.
SSH=("${IN_NAMESPACE[@]}" ssh -o ControlMaster=auto -o "ControlPath=$CLUSTER_DIR/ssh-%h" -o ControlPersist=10m)
PORT=22
# Each run of kubectl costs the emulated replica a TLS handshake.
POLL_SECONDS=8

# Replaces Debian's archive with a directory that has the packages which the steps install.
add_package_source() {
    local root=$1 downloads=$CACHE/downloads
    need_packages dpkg-dev
    download_from_debian trixie "$ARCH" "$downloads" btrfs-progs libext2fs2t64 liblzo2-2 libreiserfscore0t64 nftables
    install -D -m 644 -t "$root/srv/packages" "$downloads"/*.deb
    rm -r "$downloads"
    (cd "$root/srv/packages" && dpkg-scanpackages . >Packages)
    echo 'deb [trusted=yes] file:/srv/packages ./' >"$root/etc/apt/sources.list"
    # btrfs-progs would rebuild the initramfs, which is slow. qemu boots a copy outside of the disk anyway.
    echo update_initramfs=no >"$root/etc/initramfs-tools/update-initramfs.conf"
}

# Both guests boot from this disk, and get their host names from the kernel's command line.
configure_cluster_guests() {
    local root=$1 guest
    rm -f "$root/etc/hostname"
    echo '127.0.0.1 localhost' >"$root/etc/hosts"
    echo "nameserver $GATEWAY" >"$root/etc/resolv.conf"
    for guest in "${GUESTS[@]}"; do
        echo "${ADDRESSES[$guest]} $guest" >>"$root/etc/hosts"
        printf '%s\n' '[Match]' "Host=$guest" Driver=virtio_net '[Network]' "Address=${ADDRESSES[$guest]}/24" "Gateway=$GATEWAY" \
            >"$root/etc/systemd/network/$guest.network"
    done
    chroot "$root" id anna >/dev/null 2>&1 || chroot "$root" useradd --create-home anna
    install -D -m 644 "$CACHE/key.pub" "$root/home/anna/.ssh/authorized_keys"
    echo 'anna ALL=(ALL) NOPASSWD: ALL' >"$root/etc/sudoers.d/anna"
    add_package_source "$root"
}

# with_guest GUEST FUNCTION [ARGUMENT...]: calls a function of scripts/checks/guest for this guest.
with_guest() {
    DIR=$CLUSTER_DIR/$1 ADDRESS=${ADDRESSES[$1]} "${@:2}"
}

# on GUEST COMMAND...: runs a shell command as root.
on() {
    with_guest "$1" run "${@:2}" </dev/null
}

# Runs a command on the administrator's computer. It gets none of this machine's kubeconfigs, proxies or Docker Engine.
as_administrator() {
    "${IN_NAMESPACE[@]}" env --ignore-environment --chdir "$CLUSTER_DIR" HOME="$CLUSTER_DIR" PATH="$PATH" \
        DOCKER_HOST="unix://$CLUSTER_DIR/no-docker.sock" "$@"
}

kontiki() {
    as_administrator "$CLUSTER_DIR/bin/kontiki" "$@"
}

kubectl() {
    as_administrator "$KUBECTL" "$@"
}

prepare_administrator() {
    local guest
    make_release "$CLUSTER_DIR"
    sh "$CLUSTER_DIR/release/install.sh" --prefix "$CLUSTER_DIR" "$CLUSTER_DIR/release" >/dev/null
    for guest in "${GUESTS[@]}"; do
        cat <<CONFIG
Host $guest
    HostName ${ADDRESSES[$guest]}
    HostKeyAlias guest
    UserKnownHostsFile "$CACHE/known_hosts"
    IdentityFile "$CACHE/key"
    IdentitiesOnly yes
    BatchMode yes
CONFIG
    done >"$CLUSTER_DIR/ssh-config"
    install -D /bin/busybox "$CLUSTER_DIR/image/bin/sh"
    tar -C "$CLUSTER_DIR/image" -c . | docker import - "$IMAGE" >/dev/null
    docker save --output "$CLUSTER_DIR/image.tar" "$IMAGE"
    docker rmi "$IMAGE" >/dev/null
}

create_network() {
    local guest
    ip netns add "$NAMESPACE"
    ip -n "$NAMESPACE" link set lo up
    # A bridge would otherwise take the lowest MAC address of its ports, which can change.
    ip -n "$NAMESPACE" link add lan0 address 52:54:00:00:00:01 up type bridge
    ip -n "$NAMESPACE" address add "$GATEWAY/24" dev lan0
    for guest in "${GUESTS[@]}"; do
        "${IN_NAMESPACE[@]}" ip tuntap add "$guest" mode tap
        ip -n "$NAMESPACE" link set "$guest" master lan0 up
    done
}

# start_guest GUEST [KERNEL_OPTION...]
start_guest() {
    local guest=$1
    mkdir "$CLUSTER_DIR/$guest"
    # The last steps of a shutdown come after the journal has closed. With `loglevel=7`, they are printed to the console.
    KERNEL_OPTIONS="$KERNEL_OPTIONS loglevel=7 systemd.hostname=$guest ${*:2}" with_guest "$guest" start_qemu \
        -nic "tap,ifname=$guest,script=no,downscript=no,model=virtio-net-pci,mac=52:54:00:00:00:${ADDRESSES[$guest]##*.}"
}

cluster_up() {
    local guest
    [ -x "$KONTIKI" ] || die "there is no binary at $KONTIKI; run \`cargo build --release -p kontiki\`, or set KONTIKI"
    need_disk configure_cluster_guests
    need_docker
    need_packages busybox-static curl jq
    rm -rf "$CLUSTER_DIR"
    mkdir -m 700 "$CLUSTER_DIR"
    prepare_administrator
    say "booting the guests"
    create_network
    start_guest server-1
    start_guest server-2 systemd.mask=firewalld.service
    for guest in "${GUESTS[@]}"; do
        with_guest "$guest" await_boot
    done
}

# Keeps the logs.
cluster_down() {
    local guest
    for guest in "${GUESTS[@]}"; do
        if with_guest "$guest" qemu_pid >/dev/null; then
            on "$guest" journalctl --no-pager >"$CLUSTER_DIR/$guest/journal.log" || true
            with_guest "$guest" down
        fi
    done
    [ ! -e "/run/netns/$NAMESPACE" ] || ip netns delete "$NAMESPACE"
}

cluster_check() {
    local step
    [ $# -gt 0 ] || set -- "${STEPS[@]}"
    for step in "$@"; do
        [[ " ${STEPS[*]} " = *" $step "* ]] || die "unknown step $step: expected one of ${STEPS[*]}"
    done
    need_kubectl
    for step in "$@"; do
        say "$step"
        "step_$step"
    done
    say "passed: $*"
}

cluster() {
    case ${1:-all} in
    all | up)
        [ ! -e "/run/netns/$NAMESPACE" ] || die "the guests are running; remove them with \`scripts/checks/guest cluster down\`"
        ;;&
    check | run)
        [ -e "/run/netns/$NAMESPACE" ] || die "the guests are not running; start them with \`scripts/checks/guest cluster up\`"
        ;;&
    all)
        trap 'cluster_down; echo "The logs of the guests are in $CLUSTER_DIR."' EXIT
        cluster_up
        cluster_check
        ;;
    up) cluster_up ;;
    check) cluster_check "${@:2}" ;;
    run)
        [[ " ${GUESTS[*]} " = *" ${2:-} "* ]] || die "unknown guest \"${2:-}\": expected one of ${GUESTS[*]}"
        with_guest "$2" run "${@:3}"
        ;;
    down) cluster_down ;;
    *) die "unknown command cluster $1: expected up, check, run or down" ;;
    esac
}
