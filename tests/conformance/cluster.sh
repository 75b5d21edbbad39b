#!/usr/bin/env bash
# Installs three machines that keep their files in memory, and writes FOLDER/kubeconfig: cluster.sh FOLDER docker|builtin REPLICAS
# Each machine is a node, and the first REPLICAS of them also run a replica. FOLDER/release has a release's files. The machines keep
# running until the namespaces of scripts/conformance end.
set -euo pipefail
images=$(realpath "$E2E_IMAGES")
snapshots=${E2E_SNAPSHOTS:+$(realpath "$E2E_SNAPSHOTS")}
# shellcheck source=scripts/lib/env.sh
. "$(dirname "$0")/../../scripts/lib/env.sh"
# shellcheck source=scripts/lib/machines.sh
. "$ROOT/scripts/lib/machines.sh"
cd "$ROOT"

work=$1
runtime=$2
replicas=$3
MIRROR=$NET.1:5000

start_mirror() {
    cat >"$work/mirror.yaml" <<END
version: 0.1
log: {level: error, accesslog: {disabled: true}}
storage:
  filesystem: {rootdirectory: "$images"}
  maintenance: {readonly: {enabled: true}, uploadpurging: {enabled: false}}
http: {addr: "$MIRROR"}
END
    docker-registry serve "$work/mirror.yaml" >"$work/mirror.log" 2>&1 &
}

# The machines' name server knows no name, so that a lookup outside the cluster fails at once.
start_name_server() {
    dnsmasq --conf-file=/dev/null --no-resolv --no-hosts --address '/#/' --listen-address "$NET.1" --bind-interfaces --pid-file=
}

# The tests of load balancers take a client within the nodes' /16 for a masqueraded one, so the suite reaches the pool from another network.
route_to_pool() {
    ip address add 198.51.100.1/32 dev switch
    ip route add "$NET.192/26" dev switch src 198.51.100.1
}

# start_docker MACHINE: a machine starts without the engine's programs.
start_docker() {
    local program
    for program in containerd docker dockerd; do
        as_root "$1" install /dev/stdin "/usr/bin/$program" <"$(command -v "$program")"
    done
    as_root "$1" install -D /dev/stdin /etc/docker/daemon.json <<END
{"insecure-registries": ["$MIRROR"], "exec-opts": ["native.cgroupdriver=cgroupfs"]}
END
    as_user "$1" "sudo dockerd" >"$work/$1-dockerd.log" 2>&1 &
    eventually_prints Server as_user "$1" "sudo docker version"
}

# prepare_machine NAME NUMBER
prepare_machine() {
    start_machine "$1" "$2"
    echo "${init_pids[$1]}" >"$work/$1.pid"
    # Tests write to the nodes' /tmp, and expect other nodes not to see it.
    as_root "$1" sh -ec "install -d -m 1777 /var/lib/tmp; mount --bind /var/lib/tmp /tmp"
    as_root "$1" install -m 644 /dev/stdin /etc/resolv.conf <<<"nameserver $NET.1"
    [ "$runtime" != docker ] || start_docker "$1"
    as_user "$1" "sudo sh install.sh $work/release; echo 'allow-service-external-ips = true' >server.toml"
}

# join MACHINE ROLE FLAGS
join() {
    local command
    command=$(as_user server-1 "kontiki token create --role $2" | grep -o 'echo .*kontiki install .*')
    as_user "$1" "$command --runtime $runtime $3"
}

start_switch
route_to_pool
start_mirror
start_name_server
for number in 1 2 3; do
    prepare_machine "server-$number" "1$number"
done

as_user server-1 "sudo kontiki install server --runtime $runtime --config server.toml"
for number in 2 3; do
    if [ "$number" -le "$replicas" ]; then
        join "server-$number" server "--config server.toml"
    else
        join "server-$number" node ""
    fi
done
printf "%s http://$MIRROR\n" docker.io gcr.io registry.k8s.io |
    as_user server-1 "cat >mirrors; kontiki config set --from-file registry-mirrors=mirrors"
as_user server-1 "kontiki config set insecure-registries=http://$MIRROR address-pool=$NET.200-$NET.249"
(umask 077 && as_user server-1 "kubectl config view --raw --flatten" >"$work/kubeconfig")
# The tests of topology need three zones.
for number in 1 2 3; do
    as_user server-1 "kubectl label node server-$number topology.kubernetes.io/zone=zone-$number"
done
if [ -n "$snapshots" ]; then
    "$KUBECTL" --kubeconfig "$work/kubeconfig" apply --server-side --filename "$snapshots"
    as_user server-1 "kubectl rollout status --namespace kube-system deployment/snapshot-controller --timeout 5m"
fi
