# Kubernetes' own programs, for comparisons: the kubelet and kube-proxy, and kube-apiserver with three members of etcd on loopback.
# PEER_BIN names the folder with the last two. Sourced after env.sh, not run.
# shellcheck shell=bash

# Below the NodePorts, and below the ports that the kernel gives to outgoing connections.
KUBERNETES_PORT=26443 ETCD_CLIENT_PORTS=(26451 26452 26453) ETCD_PEER_PORTS=(26461 26462 26463)
kubernetes_pids=()

# Sets KONTIKI_KUBERNETES to a folder with conda-forge's kubelet and kube-proxy, unless it already names one.
need_kubernetes_node() {
    [ -z "${KONTIKI_KUBERNETES:-}" ] || return 0
    local version=1.34.3 folder
    folder=${XDG_CACHE_HOME:-$HOME/.cache}/kontiki/kubernetes-node-$version
    if [ ! -e "$folder/complete" ]; then
        command -v micromamba >/dev/null || die "install micromamba, or set KONTIKI_KUBERNETES to a folder with kubelet and kube-proxy"
        say "installing Kubernetes' node programs $version"
        rm -rf "$folder"
        micromamba create -q -y -p "$folder" -c conda-forge --no-deps "kubernetes-node=$version"
        touch "$folder/complete"
    fi
    export KONTIKI_KUBERNETES=$folder/bin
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

# Their data is not kept, so the processes need no orderly shutdown.
stop_kubernetes() {
    [ ${#kubernetes_pids[@]} != 0 ] || return 0
    kill -KILL "${kubernetes_pids[@]}" 2>/dev/null || true
    wait "${kubernetes_pids[@]}" 2>/dev/null || true
}
