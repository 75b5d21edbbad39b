#!/usr/bin/env bash
# Tests `kontiki install cluster` against real SSH servers: ssh.sh FOLDER, where FOLDER/release has a release's files. The cluster grows
# from one machine to four. scripts/test-tutorial starts this script in namespaces of its own, with which all machines end.
set -euo pipefail
# shellcheck source=scripts/lib/env.sh
. "$(dirname "$0")/../../scripts/lib/env.sh"
# shellcheck source=scripts/lib/machines.sh
. "$ROOT/scripts/lib/machines.sh"
# shellcheck source=tests/tutorial/follow.sh
. "$ROOT/tests/tutorial/follow.sh"
cd "$ROOT"

SERVERS=(server-{1..4})

on_laptop() {
    as_user client "$*"
}

install_cluster() {
    on_laptop kontiki install cluster "$@"
}

# is_untouched MACHINE: the machine has no file of Kontiki, not even a temporary one.
is_untouched() {
    local found
    found=$(as_root "$1" find /etc /usr/local/bin /var/lib /run -maxdepth 1 -name '*kontiki*')
    [ -z "$found" ] || die "a check has left files on $1: $found"
}

process_ids() {
    as_root "$1" cat /run/fake/kontiki@{server,agent}.service.pid
}

refuse_unfit_machines() {
    say "a machine that does not fit stops the installation before it begins"
    refuses "Host key verification failed" install_cluster server-1 "$NET.12"
    refuses "named twice" install_cluster server-1 root@server-1
    refuses "not a public key" install_cluster server-1 --backup-to /mnt/backups --set backup.recipients=none
    refuses "another machine answers" install_cluster server-1 --virtual-ip "$NET.2"
    as_root server-2 nft "table ip closed { chain in { type filter hook input priority 0; tcp dport 6444 reject; }; }"
    refuses "server-1: cannot reach $NET.12:6444" install_cluster server-{1,2,3} --backup-to /mnt/backups --backup-key backup.key
    as_root server-2 nft delete table ip closed
    for name in "${SERVERS[@]}"; do
        is_untouched "$name"
    done
    on_laptop 'test ! -e backup.key && test ! -e .kube'
}

install_one_machine() {
    say "one machine, as root and without nftables"
    # The machines reach no mirror of packages, so a script stands in for apt-get.
    as_root server-1 sh -ec 'mv /usr/sbin/nft /var/lib/nft
        printf "#!/bin/sh\ncase \$* in install*nftables) mv /var/lib/nft /usr/sbin/ ;; esac\n" >/usr/bin/apt-get'
    local output
    output=$(install_cluster root@server-1 --name production --backup-to /var/lib --backup-key backup.key)
    prints "does not survive the loss of a machine" echo "$output"
    prints "/var/lib on server-1 is not a shared file system" echo "$output"
    prints "server-1   Ready" on_laptop kubectl --context production get nodes
}

keep_clusters_apart() {
    say "a second cluster keeps its machine and its context"
    prints "is now server-4" install_cluster server-4 --release "$work/release"
    refuses "server-4: this machine belongs to another cluster" install_cluster server-1 server-4
    refuses "your context production belongs to another cluster" install_cluster server-2 --name production
    as_user server-4 'sudo kontiki uninstall --yes' >/dev/null
}

continue_after_failure() {
    say "three machines, of which the last fails at first"
    local flags=(--virtual-ip "$NET.10" --backup-to "$work/shared" --backup-key backup.key --notify "$inbox_url") before output
    as_root server-3 sed -i 's/^restart)$/restart) exit 1 ;; broken)/' /usr/bin/systemctl
    refuses "cannot install server-3" install_cluster server-{1,2,3} "${flags[@]}"
    as_root server-3 sed -i 's/^restart) exit 1 ;; broken)$/restart)/' /usr/bin/systemctl
    before=$(process_ids server-1 && process_ids server-2)
    output=$(install_cluster server-{1,2,3} "${flags[@]}")
    prints "is now production, at https://$NET.10:6443" echo "$output"
    [[ $output != *"not a shared file system"* ]] || die "the shared directory was taken for a local one: $output"
    [ "$before" = "$(process_ids server-1 && process_ids server-2)" ] || die "the second run has restarted services"
    prints "replicas 3 of 3 up" on_laptop kontiki status
    prints "is intact" on_laptop sudo kontiki snapshot status "$work/shared" --identity backup.key
    prints "test: " cat "$work/inbox.log"
    refuses "already have a key" install_cluster server-1 --backup-to /mnt/backups --backup-key other.key
}

add_machine() {
    say "one more machine, on which sudo needs a password"
    local command=(kontiki install cluster server-1 server-4) output
    as_root server-4 sh -ec 'echo "anna ALL=(ALL) ALL" >/etc/sudoers.d/anna; echo "anna:open sesame" | chpasswd'
    cp tests/tutorial/type_password.py "$work/"
    refuses "sudo has refused anna" on_laptop python3 "$work/type_password.py" wrong "${command[@]}" </dev/null
    output=$(on_laptop python3 "$work/type_password.py" "'open sesame'" "${command[@]}" </dev/null) || die "$output"
    [[ $output != *sesame* ]] || die "the password was shown: $output"
    prints "nodes 4 of 4 ready" on_laptop kontiki status
    prints "replicas 3 of 3 up" on_laptop kontiki status
}

give_ci_its_token() {
    say "a token for CI"
    on_laptop kontiki token ci -n shop --to ci.yaml
    on_laptop 'kontiki token ci -n shop >second.yaml'
    prints "configmap/first created" on_laptop kubectl --kubeconfig ci.yaml create configmap first
    prints "first" on_laptop kubectl --kubeconfig second.yaml -n shop get configmaps
    refuses Forbidden on_laptop kubectl --kubeconfig ci.yaml -n default get secrets
    refuses Forbidden on_laptop kubectl --kubeconfig ci.yaml get nodes
    refuses "your own kubeconfig" on_laptop kontiki token ci --to .kube/config
}

# Unlike /mnt/backups, this directory is not on the machines' root file system.
mount --mkdir -t tmpfs tmpfs "$1/shared"
start_machines "$1"
start_machine server-4 14
trap '[ $? = 0 ] || print_logs "${SERVERS[@]}"' EXIT
prepare_laptop "${SERVERS[@]}"
refuse_unfit_machines
install_one_machine
keep_clusters_apart
continue_after_failure
add_machine
give_ci_its_token
