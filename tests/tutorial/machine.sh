#!/usr/bin/env bash
# Makes new namespaces look like a Debian machine with systemd, kubectl and no Docker, on which the user anna may use sudo.
#
#   machine.sh boot NAME FOLDER    sets the machine up with the shared files of FOLDER, writes FOLDER/NAME.booted, and keeps running;
#                                  its own files are in the folder or disk image FOLDER/NAME.disk, or else in memory
#   machine.sh run COMMAND...      in the machine's namespaces: runs a command as anna
set -euo pipefail

# Changes to these folders stay on this machine, so the tutorial's commands can use the real paths.
make_files_private() {
    local folder layer
    for folder in /etc /usr; do
        layer=/var/lib/layers$folder
        mkdir -p "$layer"/{upper,work}
        mount -t overlay -o "lowerdir=$folder,upperdir=$layer/upper,workdir=$layer/work" overlay "$folder"
    done
    mount -t tmpfs -o mode=755 tmpfs /home
    mount -t tmpfs -o mode=755 tmpfs /mnt
}

first_boot() {
    local shared=$1
    rm -rf /usr/{,local/}{bin,sbin}/{containerd,docker,dockerd,kontiki,kubectl,systemctl,journalctl} \
        /etc/kontiki /etc/systemd/system/{,*/}kontiki*
    install "/var/lib/${KUBECTL##*/}" /usr/local/bin/kubectl
    install /var/lib/fake-systemd.sh /usr/bin/systemctl
    ln -s systemctl /usr/bin/journalctl
    cp "$shared/hosts" /etc/hosts
    cat "$shared/acme.crt" >>/etc/ssl/certs/ca-certificates.crt

    useradd --create-home --no-log-init --shell /bin/bash anna
    echo 'anna ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/anna
}

boot() {
    local name=$1 shared=$2
    [ ! -d "$shared/$name.disk" ] || mount --bind "$shared/$name.disk" /var/lib
    [ ! -f "$shared/$name.disk" ] || mount -o loop "$shared/$name.disk" /var/lib
    # Copied first, because the checkout and kubectl may be in /home.
    cp "$(dirname "$0")/../support/fake-systemd.sh" "$KUBECTL" /var/lib/
    make_files_private
    hostname "$name"
    [ -e /etc/sudoers.d/anna ] || first_boot "$shared"
    mkdir -p /run/fake /run/systemd/system /etc/systemd/system/multi-user.target.wants /mnt/backups
    mount --bind "$shared/backups" /mnt/backups
    install -d -o anna -g anna /home/anna
    cp "$shared/release/install.sh" /home/anna/
    # A failed request must fail the test, and a terminal would show no progress meter.
    printf '%s\n' fail no-progress-meter 'max-time 10' >/home/anna/.curlrc
    touch "$shared/$name.booted"
    exec sleep infinity
}

run() {
    local hierarchy
    # nsenter does not move a process into the machine's cgroups. With cgroup v2, only the leaf `init` may have processes.
    for hierarchy in $(findmnt --list --noheadings --types cgroup,cgroup2 --output TARGET); do
        [ ! -d "$hierarchy/init" ] || hierarchy+=/init
        echo $$ >"$hierarchy/cgroup.procs"
    done
    exec env --ignore-environment --chdir /home/anna HOME=/home/anna PATH=/usr/local/bin:/usr/bin:/bin \
        setpriv --reuid anna --regid anna --init-groups "$@"
}

case $1 in
    boot) boot "${@:2}" ;;
    run) run "${@:2}" ;;
esac
