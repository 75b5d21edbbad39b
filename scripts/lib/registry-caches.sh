# Lets a test without a way out pull public images, through caches that run outside its namespaces. Sourced after env.sh, not run.
# The caches keep their files in $work. ADD_ON_REGISTRY replaces all registries, as scripts/checks/add-ons describes.
# shellcheck shell=bash disable=SC2154

# start_cache HOST: serves the images of a registry at $work/caches/HOST.sock.
start_cache() {
    local cache=$work/caches/$1
    mkdir -p "$work/caches"
    cat >"$cache.yaml" <<END
version: 0.1
storage: {filesystem: {rootdirectory: $cache}}
http: {net: unix, addr: $cache.sock}
proxy: {remoteurl: "${ADD_ON_REGISTRY:-https://${1/#docker.io/registry-1.docker.io}}"}
END
    docker-registry serve "$cache.yaml" >"$cache.log" 2>&1 &
    until [ -S "$cache.sock" ]; do
        kill -0 $! 2>/dev/null || die "cannot reach the registry for $1: $(head -n 3 "$cache.log")"
        sleep 0.1
    done
}

# Gives each cache a port in the test's network, and lists the registries with their ports in $work/mirrors.
forward_to_caches() {
    local socket port=5000
    for socket in "$work"/caches/*.sock; do
        port=$((port + 1))
        socat -b 131072 "TCP-LISTEN:$port,fork,reuseaddr" "UNIX-CONNECT:$socket" 2>>"$work/socat.log" &
        echo "$(basename "$socket" .sock) $port" >>"$work/mirrors"
    done
}
