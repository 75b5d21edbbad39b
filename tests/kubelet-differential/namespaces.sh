#!/usr/bin/env bash
# The first process of the test's namespaces: namespaces.sh CGROUP COMMAND...
# Hides the machine's cgroups, sockets and state from the command, and keeps the command from changing its sysctls.
set -euo pipefail

hierarchies=$(findmnt --list --noheadings --types cgroup,cgroup2 --output TARGET)
if [ "$1" != --in-cgroup ]; then
    for hierarchy in $hierarchies; do
        mkdir "$hierarchy/$1"
        # With cgroup v1, a new cpuset is empty.
        if [ -e "$hierarchy/cpuset.cpus" ] && [ -e "$hierarchy/tasks" ]; then
            cat "$hierarchy/cpuset.cpus" >"$hierarchy/$1/cpuset.cpus"
            cat "$hierarchy/cpuset.mems" >"$hierarchy/$1/cpuset.mems"
            echo 1 >"$hierarchy/$1/cgroup.clone_children"
        fi
        echo $$ >"$hierarchy/$1/cgroup.procs"
    done
    exec unshare --cgroup "$0" --in-cgroup "$@"
fi
cgroup=$2
shift 2

# Copies of the mounts of the machine's containers would keep their file systems in use.
for folder in /var/lib/docker /run/netns; do
    ! mountpoint --quiet "$folder" || umount --lazy "$folder"
done
mkdir -p /etc/cni /opt/cni
for folder in /etc/cni /opt/cni /run /var/lib /var/log; do
    mount -t tmpfs -o mode=755,size=16g tmpfs "$folder"
done

mkdir /run/cgroup
for hierarchy in $hierarchies; do
    mount --bind "$hierarchy/$cgroup" /run/cgroup
    umount "$hierarchy"
    mount --move /run/cgroup "$hierarchy"
    mkdir "$hierarchy/kubelet"
done
if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
    # With cgroup v2, a cgroup that has processes cannot delegate controllers.
    mkdir /sys/fs/cgroup/init
    echo $$ >/sys/fs/cgroup/init/cgroup.procs
    sed -E 's/[a-z]+/+&/g' /sys/fs/cgroup/cgroup.controllers >/run/controllers
    cat /run/controllers >/sys/fs/cgroup/cgroup.subtree_control
fi

# The kubelet sets these for the whole machine, so it gets files that already have its values.
for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    file=$(mktemp /run/sysctl.XXXXXX)
    echo "${setting#*=}" >"$file"
    [ ! -e "/proc/sys/${setting%=*}" ] || mount --bind "$file" "/proc/sys/${setting%=*}"
done
# A user namespace may mount /proc only if some mount of it has no covered files.
mkdir /run/proc
mount -t proc proc /run/proc
mount --make-rshared /

# This shell stays, to reap orphans.
"$@" &
wait $!
