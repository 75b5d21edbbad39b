# Kubernetes' own programs, for comparisons: the kubelet and kube-proxy, Helm, and kube-apiserver with three members of etcd on loopback.
# PEER_BIN names the folder with the last two. Sourced after env.sh, not run.
# shellcheck shell=bash

# Below the NodePorts, and below the ports that the kernel gives to outgoing connections.
KUBERNETES_PORT=26443 ETCD_CLIENT_PORTS=(26451 26452 26453) ETCD_PEER_PORTS=(26461 26462 26463)
KUBERNETES_VERSION=1.34.3
kubernetes_pids=()

# Sets KONTIKI_KUBERNETES to a folder with conda-forge's kubelet and kube-proxy, unless it already names one.
need_kubernetes_node() {
    [ -z "${KONTIKI_KUBERNETES:-}" ] || return 0
    need_conda_packages KONTIKI_KUBERNETES "kubernetes-node=$KUBERNETES_VERSION"
    export KONTIKI_KUBERNETES
}

# Sets PEER_BIN to a folder with kube-apiserver, kube-controller-manager and etcd, unless it already names one.
need_kubernetes_server() {
    [ ! -x "${PEER_BIN:-}/kube-controller-manager" ] || return 0
    need_conda_packages PEER_BIN "kubernetes-server=$KUBERNETES_VERSION" etcd=3.4.16
}

# Sets HELM3_BIN and HELM4_BIN to folders with those versions of Helm, unless they already name some.
need_helm() {
    [ -n "${HELM3_BIN:-}" ] || need_conda_packages HELM3_BIN kubernetes-helm=3.19.0
    [ -n "${HELM4_BIN:-}" ] || need_conda_packages HELM4_BIN kubernetes-helm=4.2.0
}

# Installs packages of conda-forge once, and sets a variable to the folder of their programs: VARIABLE NAME=VERSION...
need_conda_packages() {
    local variable=$1 folder=${XDG_CACHE_HOME:-$HOME/.cache}/kontiki/${2/=/-}
    shift
    if [ ! -e "$folder/complete" ]; then
        command -v micromamba >/dev/null || die "install micromamba, or set $variable to a folder with the programs of $*"
        say "installing $*"
        rm -rf "$folder"
        micromamba create -q -y -p "$folder" -c conda-forge --no-deps "$@"
        touch "$folder/complete"
    fi
    printf -v "$variable" %s "$folder/bin"
}

# Keeps the data and logs in a folder, and writes the file `kubeconfig` there.
start_kubernetes() {
    local folder=$1 idx members='' endpoints='' token url=https://127.0.0.1:$KUBERNETES_PORT deadline=$((SECONDS + 300))
    [ -x "${PEER_BIN:-}/kube-apiserver" ] || die "set PEER_BIN to the absolute path of a folder with kube-apiserver and etcd"
    mkdir "$folder"
    for idx in 0 1 2; do
        members+=,etcd-$idx=http://127.0.0.1:${ETCD_PEER_PORTS[idx]}
        endpoints+=,http://127.0.0.1:${ETCD_CLIENT_PORTS[idx]}
    done
    for idx in 0 1 2; do
        "$PEER_BIN/etcd" --name "etcd-$idx" --data-dir "$folder/etcd-$idx" --initial-cluster "${members#,}" \
            --{listen,advertise}-client-urls="http://127.0.0.1:${ETCD_CLIENT_PORTS[idx]}" \
            --{listen,initial-advertise}-peer-urls="http://127.0.0.1:${ETCD_PEER_PORTS[idx]}" >"$folder/etcd-$idx.log" 2>&1 &
        kubernetes_pids+=($!)
    done
    token=$(openssl rand -hex 16)
    echo "$token,admin,admin,system:masters" >"$folder/tokens.csv"
    openssl genrsa -out "$folder/accounts.key" 2048 2>/dev/null
    "$PEER_BIN/kube-apiserver" --etcd-servers "${endpoints#,}" --{bind,advertise}-address=127.0.0.1 --secure-port "$KUBERNETES_PORT" \
        --endpoint-reconciler-type none --cert-dir "$folder" --token-auth-file "$folder/tokens.csv" --authorization-mode Node,RBAC \
        --service-cluster-ip-range 10.96.0.0/16 --service-account-issuer https://kubernetes.default.svc \
        --service-account-{key,signing-key}-file="$folder/accounts.key" >"$folder/kube-apiserver.log" 2>&1 &
    kubernetes_pids+=($!)
    cat >"$folder/kubeconfig" <<END
apiVersion: v1
kind: Config
current-context: kubernetes
clusters: [{name: kubernetes, cluster: {server: "$url", certificate-authority: "$folder/apiserver.crt"}}]
users: [{name: admin, user: {token: "$token"}}]
contexts: [{name: kubernetes, context: {cluster: kubernetes, user: admin}}]
END
    until kubectl --kubeconfig "$folder/kubeconfig" --request-timeout 5s get --raw /readyz >/dev/null 2>&1; do
        if ! kill -0 "${kubernetes_pids[-1]}" 2>/dev/null || [ "$SECONDS" -ge "$deadline" ]; then
            die "kube-apiserver did not become ready: $(tail -n 5 "$folder/kube-apiserver.log")"
        fi
        sleep 0.5
    done
    "$PEER_BIN/kube-apiserver" --version
    "$PEER_BIN/etcd" --version
}

# Adds Kubernetes' controllers to the cluster in a folder of start_kubernetes: FOLDER [FLAG...]
start_kubernetes_controllers() {
    "$PEER_BIN/kube-controller-manager" --kubeconfig "$1/kubeconfig" --leader-elect=false --secure-port 0 \
        --root-ca-file "$1/apiserver.crt" --service-account-private-key-file "$1/accounts.key" \
        --kube-api-qps 200 "${@:2}" >"$1/kube-controller-manager.log" 2>&1 &
    kubernetes_pids+=($!)
}

# Adds Kubernetes' scheduler in the same way: FOLDER [FLAG...]
start_kubernetes_scheduler() {
    "$PEER_BIN/kube-scheduler" --kubeconfig "$1/kubeconfig" --leader-elect=false --secure-port 0 "${@:2}" >"$1/kube-scheduler.log" 2>&1 &
    kubernetes_pids+=($!)
}

# Their data is not kept, so the processes need no orderly shutdown.
stop_kubernetes() {
    [ ${#kubernetes_pids[@]} != 0 ] || return 0
    kill -KILL "${kubernetes_pids[@]}" 2>/dev/null || true
    wait "${kubernetes_pids[@]}" 2>/dev/null || true
    kubernetes_pids=()
}
