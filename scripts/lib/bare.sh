# A Debian 12 with nothing but apt, like the image debian:12. Needs root. Sourced after env.sh, not run.
# shellcheck shell=bash

# make_bare_debian FOLDER: it reaches the network as this machine does.
make_bare_debian() {
    local archive=${XDG_CACHE_HOME:-$HOME/.cache}/kontiki/bare-bookworm.tar
    [ "$(id -u)" = 0 ] || die "only root can create a bare Debian"
    if [ ! -e "$archive" ]; then
        need_packages debian-archive-keyring mmdebstrap
        mkdir -p "${archive%/*}"
        mmdebstrap --quiet --variant=minbase --format=tar --dpkgopt=force-unsafe-io bookworm "$archive.new"
        mv "$archive.new" "$archive"
    fi
    mkdir -p "$1"
    tar -x -f "$archive" -C "$1"
    cp -rL --parents /etc/hosts /etc/resolv.conf "$1"
    # A proxy or a mirror of Debian may need these settings.
    apt-config dump --no-empty Acquire::{http,https,Check-Valid-Until} >"$1/etc/apt/apt.conf.d/99host"
    [ ! -d /usr/local/share/ca-certificates ] || cp -rL --parents /usr/local/share/ca-certificates "$1"
}

# in_bare_debian FOLDER SCRIPT [SHARED...]: runs a script there, with some of this machine's folders. Its processes end with it.
in_bare_debian() {
    # shellcheck disable=SC2016 # The inner shell expands these.
    unshare --mount --pid --kill-child bash -ec '
        mount --bind "$1" "$1"
        cd "$1"
        mount -t proc proc proc
        for folder in /dev /sys "${@:3}"; do
            mount --mkdir --rbind "$folder" ".$folder"
        done
        pivot_root . mnt
        umount --lazy /mnt
        PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin DEBIAN_FRONTEND=noninteractive exec bash -o pipefail -ec "$2"' - "$@"
}
