#!/usr/bin/env bash
# Makes new namespaces look like a Debian machine with systemd, kubectl and no Docker, on which the user anna may use sudo.
#
#   machine.sh boot NAME FOLDER    sets the machine up with the shared files in FOLDER, creates FOLDER/NAME.booted, and keeps running
#   machine.sh run COMMAND...      runs a command as anna; the caller must have entered the machine's namespaces
#
# The machine stores its files in FOLDER/NAME.disk, which is a directory or a disk image. Without that, the files are kept in memory.
set -euo pipefail

# Keeps changes to these directories from reaching the host, so that commands from the manual can use the real paths.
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
    cp "$(dirname "$0")/../../../tests/support/fake-systemd.sh" "$KUBECTL" /var/lib/
    make_files_private
    hostname "$name"
    [ -e /etc/sudoers.d/anna ] || first_boot "$shared"
    mkdir -p /run/fake /run/systemd/system /etc/systemd/system/multi-user.target.wants /mnt/backups
    mount --bind "$shared/backups" /mnt/backups
    install -d -o anna -g anna /home/anna
    cp "$shared/release/install.sh" /home/anna/
    # Make curl fail on an error status. Also hide its progress meter, which a user at a terminal would not see.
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
