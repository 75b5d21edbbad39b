#!/usr/bin/env bash
# The first process in the namespaces of a test or of a machine: init.sh CGROUP COMMAND...
# Runs the command in a new cgroup, hides the host's cgroups, sockets and state from it, and protects the host's sysctls.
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

# This namespace has copies of the mounts of the host's containers. Unmount them, or the host could not release those file systems.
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

# A kubelet would change these sysctls for the whole host. Cover each one with a file that already has the value that the kubelet wants.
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

# No exec, because this shell is PID 1 and has to reap orphaned processes.
"$@" &
wait $!
