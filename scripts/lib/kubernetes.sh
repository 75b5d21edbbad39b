# Kubernetes' own programs, for comparisons: the kubelet and kube-proxy, and kube-apiserver with three members of etcd on loopback.
# PEER_BIN names the folder with the last two. Sourced after env.sh, not run.
# shellcheck shell=bash

# Below the NodePorts, and below the ports that the kernel gives to outgoing connections.
KUBERNETES_PORT=26443 ETCD_CLIENT_PORTS=(26451 26452 26453) ETCD_PEER_PORTS=(26461 26462 26463)
kubernetes_pids=()

# Sets KONTIKI_KUBERNETES to a folder with conda-forge's kubelet and kube-proxy, unless it already names one.
need_kubernetes_node() {
    [ -z "${KONTIKI_KUBERNETES:-}" ] || return 0
    local package=kubernetes-node-1.34.3-h6950dcc_0 sha256=d1f62e267993e810823d9feecd9937b0295115d285a703e345630a9df4131c16 folder work
    folder=${XDG_CACHE_HOME:-$HOME/.cache}/kontiki/$package
    if [ ! -d "$folder" ]; then
        [ "$(uname -m)" = x86_64 ] || die "no kubelet is pinned for $(uname -m): set KONTIKI_KUBERNETES to a folder with kubelet and kube-proxy"
        need_packages ca-certificates curl unzip zstd
        say "installing $package"
        mkdir -p "${folder%/*}"
        work=$(mktemp -d "$folder.XXXXXX")
        curl --fail --silent --show-error --location --retry 3 --output "$work/package" \
            "https://conda.anaconda.org/conda-forge/linux-64/$package.conda"
        sha256sum --check --status <<<"$sha256  $work/package" || die "$package.conda does not have the pinned checksum"
        unzip -p "$work/package" "pkg-$package.tar.zst" | tar -C "$work" --zstd --no-same-owner -x bin/kubelet bin/kube-proxy
        # The rename is atomic, so the folder is complete if it exists. A concurrent run may have created it.
        mv -T "$work/bin" "$folder" 2>/dev/null || [ -d "$folder" ]
        rm -r "$work"
    fi
    export KONTIKI_KUBERNETES=$folder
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
