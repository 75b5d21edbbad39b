# The checks of scripts/checks/guest for the built-in runtime. Sourced by guest.sh, in the guest.
# shellcheck shell=bash

runtime_of_node() {
    field nodes/node-1 .status.nodeInfo.containerRuntimeVersion
}

keeper_log() {
    api "$(path_of "pods/$(field 'pods?labelSelector=app=keeper&fieldSelector=status.phase=Running' '.items[0].metadata.name')/log")"
}

# Each start of its pod adds an x to a local volume, and prints the volume's file. No registry has its image.
start_keeper() {
    kubectl create -f - >/dev/null <<YAML
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: keeper}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: keeper}
spec:
  selector: {matchLabels: {app: keeper}}
  template:
    metadata: {labels: {app: keeper}}
    spec:
      nodeSelector: {kubernetes.io/hostname: node-1}
      terminationGracePeriodSeconds: 1
      volumes: [{name: data, persistentVolumeClaim: {claimName: keeper}}]
      containers:
        - name: main
          image: '$IMAGE'
          command: [sh, -c, 'echo -n x >>/data/starts; cat /data/starts; echo; exec sleep 3600']
          volumeMounts: [{name: data, mountPath: /data}]
YAML
    await "a pod has written to its volume" x keeper_log
}

# switch_to RUNTIME VERSION_PATTERN STARTS
switch_to() {
    kontiki switch-runtime "$1" --yes --timeout "$WAIT_SECONDS"
    await "the node reports $1" "$2" runtime_of_node
    expect "the node is not cordoned" false field nodes/node-1 '.spec.unschedulable // false'
    await "the pod is back, with its volume and its image" "$3" keeper_log
}

check_switch() {
    local uid
    uid=$(field nodes/node-1 .metadata.uid)
    start_keeper
    expect "install does not move the node" '*kontiki switch-runtime builtin*' kontiki install agent --runtime builtin
    switch_to builtin 'containerd://*' xx
    expect "Docker has no container of the node" '' docker ps --all --quiet --filter name=keeper
    expect "a second run changes nothing" '*already uses builtin*' kontiki switch-runtime builtin
    switch_to docker 'docker://*' xxx
    expect "the node is the same" "$uid" field nodes/node-1 .metadata.uid
    expect "the built-in runtime is gone" '' builtin_leftovers
    expect "earlier versions can read the config" '' grep '^runtime' /etc/kontiki/agent.toml
    kubectl delete deployment,persistentvolumeclaim keeper --wait=false >/dev/null
}

builtin_leftovers() {
    pgrep --list-full --full /run/kontiki/containerd/ || true
    grep kontiki/containerd /proc/self/mounts || true
    ls -d /run/kontiki/containerd /var/lib/kontiki/agent/containerd 2>/dev/null || true
}

# Saves the test image first, which only Docker can build.
remove_docker() {
    [ ! -e /etc/kontiki ] || check_uninstall
    docker image inspect "$IMAGE" >/dev/null 2>&1 || load_busybox
    docker save --output busybox.tar "$IMAGE"
    systemctl stop docker.socket docker containerd
    apt-get --quiet --quiet --yes purge docker.io docker-cli containerd runc >/dev/null
    ip link delete docker0 || true
    rm -rf /run/{containerd,docker.sock}
    expect "the guest has no container runtime" '' sh -c 'command -v dockerd || command -v containerd || command -v runc'
}

containerd_pid() {
    cat /run/kontiki/containerd/*/containerd.pid
}

counter_log() {
    api "$(path_of pods/counter/log)"
}

# expect_counter_goes_on WHEN CONTAINER
expect_counter_goes_on() {
    local lines
    await "$1, logs can be read" '1*' counter_log
    lines=$(counter_log | wc -l)
    await "$1, the log grows" "*$((lines + 5))*" counter_log
    # shellcheck disable=SC2016 # awk expands it.
    expect "$1, no log line is lost" '' awk '$0 != NR' <(counter_log)
    expect "$1, the container is the same" "$2 Running" field pods/counter '.status | "\(.containerStatuses[0].containerID) \(.phase)"'
}

# install_with_sample [OPTION...]
install_with_sample() {
    apt-get --quiet --quiet --yes install ./kontiki.deb >/dev/null
    env -u KUBECONFIG kontiki install server --name node-1 --sample --timeout "$WAIT_SECONDS" "$@" | tee install.log
    await "the sample answers behind an Ingress" '*"version":"v1"*' request_sample 2
    start_kubectl_proxy
    await_replica
    expect "the node runs containerd" 'containerd://*' runtime_of_node
}

check_package() {
    install_with_sample --runtime builtin
    expect "the node reports its architecture" "$(dpkg --print-architecture)" field nodes/node-1 .status.nodeInfo.architecture
}

# This leaves the guest without Docker.
builtin_before_reboot() {
    local container pid
    remove_docker
    install_with_sample
    expect "add-ons find its socket" '/run/kontiki/containerd/*/containerd.sock' \
        find /run/kontiki/containerd -maxdepth 2 -samefile /run/containerd/containerd.sock
    pid=$(containerd_pid)
    expect "it has a scope of its own" '0::/system.slice/kontiki-containerd-*.scope' cat "/proc/$pid/cgroup"

    set_cluster_settings '{"node-monitor-grace-period": "5m"}'
    kontiki image load busybox.tar
    rm -f /srv/graceful
    pod counter node-1 "trap 'echo ended >/srv/graceful; exit' TERM; i=0; while :; do let i++; echo \$i; sleep 1; done"
    await_ready pods/counter
    container=$(field pods/counter '.status.containerStatuses[0].containerID')
    systemctl restart kontiki@agent
    expect_counter_goes_on "after a restart of the agent" "$container"
    expect "containerd has outlived the agent" "$pid" containerd_pid
    kill -KILL "$pid"
    await "the agent starts containerd again" "!($pid)" containerd_pid
    expect_counter_goes_on "after a restart of containerd" "$container"
    expect "the sample has not restarted" 0 field 'pods?labelSelector=app=sample' '.items[0].status.containerStatuses[0].restartCount'
}

builtin_after_reboot() {
    expect "a pod was terminated gracefully" ended cat /srv/graceful
    await "the Ingress answers again" '*"version":"v1"*' request_sample 2
    remove_additions
    env -u KUBECONFIG kontiki uninstall --yes
    expect "uninstall leaves nothing of the runtime" '' builtin_leftovers
    expect "uninstall removes the standard socket" '' find /run -maxdepth 1 -name containerd
}
