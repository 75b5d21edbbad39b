# The part of scripts/checks/guest that runs in the guest: `bash scripts/lib/guest.sh FUNCTION`.
# shellcheck shell=bash
set -euo pipefail

export KUBECONFIG=/var/lib/kontiki/server/kubeconfig DEBIAN_FRONTEND=noninteractive
IMAGE=busybox:guest
NODE_1=10.0.2.15
NODE_2=10.0.2.20

# shellcheck source=scripts/lib/guest-assertions.sh
. "$(dirname "$0")/guest-assertions.sh"

# api PATH [CURL_OPTION...]: kubectl takes seconds to start on an emulated processor, so the checks share one `kubectl proxy`.
api() {
    curl --silent --show-error --fail-with-body --max-time 120 --unix-socket /run/kubectl.sock "${@:2}" "http://localhost$1"
}

# The API path of KINDS or KINDS/NAME.
path_of() {
    case $1 in
    nodes*) echo "/api/v1/$1" ;;
    deployments*) echo "/apis/apps/v1/namespaces/default/$1" ;;
    *) echo "/api/v1/namespaces/default/$1" ;;
    esac
}

# field KINDS/NAME JQ_FILTER
field() {
    api "$(path_of "$1")" | jq --raw-output "$2"
}

exists() {
    api "$(path_of "$1")" >/dev/null 2>&1
}

delete_pods() {
    local name
    for name in "$@"; do
        exists "pods/$name" || continue
        api "$(path_of "pods/$name")?gracePeriodSeconds=1" -X DELETE >/dev/null
        await "pod $name is deleted" 404 api "$(path_of "pods/$name")" --no-fail-with-body -o /dev/null -w '%{http_code}' >/dev/null
    done
}

await_ready() {
    await "$1 is ready" True field "$1" '.status.conditions[] | select(.type == "Ready") | .status'
}

await_replica() {
    await "the replica serves" ok api /readyz
}

# pod NAME NODE SCRIPT [CONTAINER_FIELDS] [POD_FIELDS]: replaces a pod. It has the guest's /srv, to leave traces in.
pod() {
    delete_pods "$1"
    expect "pod $1 is created" '*"uid"*' api "$(path_of pods)" -H 'Content-Type: application/yaml' --data-binary @- <<YAML
apiVersion: v1
kind: Pod
metadata: {name: $1, labels: {app: $1}}
spec: {
  nodeName: $2, restartPolicy: Never, volumes: [{name: srv, hostPath: {path: /srv}}], ${5:+$5,}
  containers: [{name: main, image: '$IMAGE', command: [sh, -c, "$3"], ${4:+$4,} volumeMounts: [{name: srv, mountPath: /srv}]}]
  }
YAML
}

container_of() {
    field "pods/$1" '.status.containerStatuses[0].containerID' | sed 's|.*/||'
}

# The directory of the cgroup of a pod's container.
cgroup_of() {
    local pid
    pid=$(docker inspect -f '{{.State.Pid}}' "$(container_of "$1")")
    echo "/sys/fs/cgroup$(sed 's/^0:://' "/proc/$pid/cgroup")"
}

load_busybox() {
    local root applet
    root=$(mktemp -d)
    chmod 755 "$root"
    install -D /usr/bin/busybox "$root/bin/busybox"
    for applet in cat echo head httpd mkdir nc nslookup sh sleep tail timeout wget; do
        ln -s busybox "$root/bin/$applet"
    done
    tar -C "$root" -c . | docker import - "$IMAGE" >/dev/null
    rm -r "$root"
}

kontiki_processes() {
    pgrep --list-full --exact kontiki || true
    pgrep --list-full --exact kontiki-traffic || true
}

# What Kontiki could leave behind, as sorted lines. It leaves out what Docker, apt, systemd and the checks write by themselves, the
# caches of commands, and the files of firewalld, which keeps backups of them.
machine_state() {
    local skipped=(/etc/firewalld /root/kontiki /root/.cache /root/.kube/cache /var/{backups,cache,tmp}
        /var/lib/{apt,containerd,docker,dpkg,systemd} /var/log/{apt,dpkg.log,journal}) path pruned=()
    for path in "${skipped[@]}"; do
        pruned+=(-path "$path" -prune -o)
    done
    {
        # containerd creates these directories, and another one may use them, so only their files count.
        find /etc /opt /root /usr /var -xdev "${pruned[@]}" -print | grep -Evx '/etc/cni(/net.d)?|/var/lib/cni(/results)?'
        find /dev/shm /run /sys/fs/cgroup /var/lib/systemd \( -name '*kontiki*' -o -name '*kubepods*' \) -print -prune
        ip -o link | cut -d ' ' -f 2 | sed 's/^/link /'
        { ip route show table all && ip rule; } | sed -n 's/ *linkdown//; s/ expires [0-9]*sec//; /fe80::/!s/^/route /p'
        ip netns list
        nft list tables
        iptables-save | grep -e '^-A' || true
        { firewall-cmd --list-all-zones && firewall-cmd --permanent --list-all-zones; } |
            awk '/^[a-z]/ { zone = $1 } { print "firewalld", zone, $0 }'
        findmnt --list --noheadings --output TARGET | grep -e kontiki -e kubelet -e docker || true
        systemctl list-units --all --plain --no-legend '*kontiki*' 'kubepods*'
        docker ps --all --format 'container {{.Names}}'
        docker images --format 'image {{.Repository}}' | grep -v kontiki-sample
        kontiki_processes
    } | sort
}

# write_agent_config FILE NODE: cluster-configs/agent.toml, edited as its comments say, and a join token.
write_agent_config() {
    local token=/etc/kontiki/join-token-$2
    (umask 077 && kontiki token create --role node | sed -n 1p >"$token")
    install -m 600 cluster-configs/agent.toml "$1"
    sed -i -e "s|^servers = .*|servers = [\"$NODE_1:6443\"]|" -e "s|10.0.0.1|$NODE_1|" -e "s|node-1|$2|" \
        -e "s|/etc/kontiki/join-token|$token|" "$1"
}

start_kubectl_proxy() {
    cat >/etc/systemd/system/kubectl-proxy.service <<UNIT
[Service]
ExecStart=kubectl proxy --kubeconfig $KUBECONFIG --unix-socket /run/kubectl.sock
Restart=always
RestartSec=2
[Install]
WantedBy=multi-user.target
UNIT
    await "the replica has written a kubeconfig" '' test -e "$KUBECONFIG"
    systemctl --quiet enable --now kubectl-proxy
}

# request_sample N: requests the Nth URL that `kontiki install --sample` has printed to install.log.
request_sample() {
    curl --silent --show-error --max-time 20 "$(sed -n 's/^ *curl //p' install.log | sed -n "$1p")"
}

# The steps of docs/operate/install-by-hand.md and docs/operate/firewalls.md.
install_kontiki() {
    local began
    firewall-cmd --quiet --add-port=6443/tcp
    firewall-cmd --quiet --add-port=6443/tcp --permanent
    docker image inspect "$IMAGE" >/dev/null 2>&1 || load_busybox
    mkdir -p /root/.kube/cache
    machine_state >state-before
    expect "the guest has no compiler" '' sh -c 'command -v cc || command -v rustc'
    began=$SECONDS
    apt-get --quiet --quiet --yes install ./kontiki.deb >/dev/null
    env -u KUBECONFIG kontiki install server --name node-1 --sample --timeout "$WAIT_SECONDS" | tee install.log
    echo "the two commands took $((SECONDS - began)) s"
    await "the sample answers at its node port" '*"version":"v1"*' request_sample 1
    await "the sample answers behind its Ingress" '*"version":"v1"*' request_sample 2
    expect "the package's unit is used" /usr/lib/systemd/system/kontiki@.service \
        systemctl show --value --property FragmentPath kontiki@server
    expect "root's kubeconfig works" '*node-1*Ready*' env -u KUBECONFIG kubectl get nodes
    # Its probes would keep the emulated processor busy.
    kubectl delete deployment,service,ingress sample --wait=false >/dev/null
    start_kubectl_proxy
    await_replica
}

update_kontiki() {
    if [ ! -e /etc/kontiki ]; then
        install_kontiki
        return
    fi
    dpkg --install kontiki.deb >/dev/null
    systemctl try-restart kontiki@server kontiki@agent kontiki-node-2.service 2>&1 | grep -v 'not found' || true
    await_replica
}

# A second node on the guest's link, in a network namespace. It shares the engine, but not firewalld.
add_second_node() {
    [ ! -e /etc/kontiki/node-2.toml ] || return 0
    write_agent_config /etc/kontiki/node-2.toml node-2
    sed -i 's|/var/lib/kontiki/agent|/var/lib/kontiki/node-2|' /etc/kontiki/node-2.toml
    cat >/etc/systemd/system/kontiki-node-2.service <<UNIT
[Unit]
After=network-online.target docker.service kontiki@server.service
[Service]
Environment=DBUS_SYSTEM_BUS_ADDRESS=unix:path=/run/no-bus
ExecStartPre=bash $PWD/scripts/lib/guest.sh plug_second_node
ExecStart=nsenter --net=/run/netns/node-2 kontiki agent --config /etc/kontiki/node-2.toml
Restart=always
[Install]
WantedBy=multi-user.target
UNIT
    systemctl --quiet enable --now kontiki-node-2
    await_ready nodes/node-2
}

plug_second_node() {
    [ ! -e /run/netns/node-2 ] || return 0
    ip netns add node-2
    ip link add node-2 master lan0 up type veth peer name eth0 netns node-2
    ip -n node-2 address add "$NODE_2/24" dev eth0
    ip -n node-2 link set lo up
    ip -n node-2 link set eth0 up
    ip -n node-2 route add default via 10.0.2.2
}

on_node_2() {
    nsenter --net=/run/netns/node-2 "$@"
}

# A web server on each node, `web-1` and `web-2`, each with a NodePort Service of its name.
start_web_servers() {
    local n
    add_second_node
    for n in 1 2; do
        [ "$(field "pods/web-$n" .status.phase 2>&1)" != Running ] || continue
        pod "web-$n" "node-$n" "mkdir /www; echo web-$n >/www/index.html; head -c 200000 /dev/zero >/www/large; exec httpd -f -h /www" \
            '' 'terminationGracePeriodSeconds: 1'
        exists "services/web-$n" ||
            kubectl create service nodeport "web-$n" --tcp=80 "--node-port=3000$n" >/dev/null
    done
    await_ready pods/web-1
    await_ready pods/web-2
}

# fetch POD HOST[/PATH]
fetch() {
    docker exec "$(container_of "$1")" timeout 20 wget -q -O - "http://$2"
}

count_bytes() {
    "$@" | wc -c
}

await_traffic() {
    await "node 1 reaches a pod of node 2" web-2 fetch web-1 "$(field pods/web-2 .status.podIP)"
    await "node 2 reaches a pod of node 1" web-1 fetch web-2 "$(field pods/web-1 .status.podIP)"
    await "a Service answers by its name" web-2 fetch web-1 web-2.default.svc.cluster.local
    await "full-sized packets arrive" 200000 count_bytes fetch web-2 web-1.default.svc.cluster.local/large
}

check_system() {
    # shellcheck source=/dev/null
    echo "$(. /etc/os-release && echo "$PRETTY_NAME"), Linux $(uname -r), $(systemctl --version | sed -n 1p)," \
        "firewalld $(firewall-cmd --version), $(docker info -f 'Docker {{.ServerVersion}} with {{.Driver}}')"
    expect "Docker uses cgroup v2 through systemd" "2 systemd" docker info -f '{{.CgroupVersion}} {{.CgroupDriver}}'
    pod confined node-1 'cat /proc/self/attr/current'
    pod unconfined node-1 'cat /proc/self/attr/current' 'securityContext: {appArmorProfile: {type: Unconfined}}'
    await "AppArmor confines a container" 'docker-default (enforce)' api "$(path_of pods/confined/log)"
    await "a pod can opt out of AppArmor" unconfined api "$(path_of pods/unconfined/log)"
    delete_pods confined unconfined
}

check_limits() {
    local cgroup uid
    pod limited node-1 'exec sleep 3600' 'resources: {requests: {cpu: 100m, memory: 32Mi}, limits: {cpu: 500m, memory: 64Mi}}'
    pod shared node-1 'exec sleep 3600' '' 'resources: {limits: {cpu: 700m, memory: 96Mi}}'
    await_ready pods/limited
    cgroup=$(cgroup_of limited)
    uid=$(field pods/limited .metadata.uid)
    expect "the container's memory limit" $((64 << 20)) cat "$cgroup/memory.max"
    expect "the container's CPU limit" '50000 100000' cat "$cgroup/cpu.max"
    expect "the container is in its pod's cgroup, below that of its QoS class" \
        "*/kubepods*.slice/*-burstable.slice/*-burstable-pod${uid//-/_}.slice" dirname "$cgroup"
    expect "the pod's memory limit" $((64 << 20)) cat "$cgroup/../memory.max"
    expect "the pod's CPU limit" '50000 100000' cat "$cgroup/../cpu.max"
    expect "all pods together have a memory limit" '[1-9]*' cat "$cgroup/../../../memory.max"
    await_ready pods/shared
    cgroup=$(cgroup_of shared)
    # On a reload, systemd overwrites the settings of its cgroups with those that it knows.
    systemctl daemon-reload
    expect "a pod-level memory limit" $((96 << 20)) cat "$cgroup/../memory.max"
    expect "a pod-level CPU limit" '70000 100000' cat "$cgroup/../cpu.max"
    delete_pods limited shared
    await "a deleted pod's cgroup is removed" '' find /sys/fs/cgroup -name "*pod${uid//-/_}*"
}

check_oom() {
    rm -f /srv/eat
    # Only a child takes the memory. The main process would run on if the kernel did not kill the whole container.
    pod hungry node-1 'until [ -e /srv/eat ]; do sleep 1; done; tail /dev/zero; sleep 3600' 'resources: {limits: {memory: 48Mi}}'
    await_ready pods/hungry
    await "memory.oom.group is set" 1 cat "$(cgroup_of hungry)/memory.oom.group"
    systemctl daemon-reload
    touch /srv/eat
    await "the container is killed with its child" 'OOMKilled 137' \
        field pods/hungry '.status.containerStatuses[0].state.terminated | "\(.reason) \(.exitCode)"'
    delete_pods hungry
}

check_top() {
    pod busy node-1 'while :; do :; done' 'resources: {limits: {cpu: 200m}}'
    await_ready pods/busy
    await "kubectl top pods" 'busy +( )[1-9]*([0-9])m +( )+([0-9])Mi*' kubectl top pod busy --no-headers
    await "kubectl top nodes" 'node-1 +( )[1-9]*([0-9])m *[1-9]*([0-9])Mi*' kubectl top node node-1 --no-headers
    delete_pods busy
}

# A web server on node 1, behind a Service and an Ingress. All three are named `site`.
start_site() {
    exists deployments/site || kubectl create -f - >/dev/null <<YAML
apiVersion: apps/v1
kind: Deployment
metadata: {name: site}
spec:
  selector: {matchLabels: {app: site}}
  template:
    metadata: {labels: {app: site}}
    spec:
      nodeSelector: {kubernetes.io/hostname: node-1}
      terminationGracePeriodSeconds: 1
      containers: [{name: main, image: '$IMAGE', command: [sh, -c, 'mkdir /www; echo site >/www/index.html; exec httpd -f -h /www']}]
---
apiVersion: v1
kind: Service
metadata: {name: site}
spec: {selector: {app: site}, ports: [{port: 80}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: site}
spec: {rules: [{host: site.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: site, port: {number: 80}}}}]}}]}
YAML
    await "the Ingress answers" site request_site site.test
}

# request_site HOST
request_site() {
    curl --silent --show-error --fail --max-time 30 -H "Host: $1" "http://$NODE_1"
}

# The id and the cgroup of each of node 1's traffic processes.
traffic_processes() {
    local pid
    for pid in $(pgrep --exact --ns 1 --nslist net kontiki-traffic); do
        echo "$pid $(cat "/proc/$pid/cgroup")"
    done
}

ONE_PROCESS_IN_A_SCOPE='+([0-9]) 0::/system.slice/kontiki-traffic-+([0-9a-f]).scope'

# repeat COMMAND...: prints "ok" for each success and the output of each failure, until /srv/stop exists.
repeat() {
    local output
    until [ -e /srv/stop ]; do
        if output=$("$@" 2>&1); then echo ok; else echo "$(date +%T) failed: $output"; fi
        sleep 1
    done
}

# Repeats a request to the Ingress, and a DNS query in the web server's pod. Neither client retries.
start_clients() {
    local name pid
    name=$(field 'pods?labelSelector=app=site&fieldSelector=status.phase=Running' '.items[0].metadata.name')
    pid=$(docker inspect -f '{{.State.Pid}}' "$(container_of "$name")")
    rm -f /srv/stop
    repeat request_site site.test >/srv/requests 2>&1 &
    repeat nsenter --target "$pid" --net --mount nslookup -type=a -retry=1 -timeout=30 site.default.svc.cluster.local >/srv/queries 2>&1 &
}

# expect_traffic_goes_on WHEN PROCESS: both clients make five more attempts, none has ever failed, and the process is the same.
expect_traffic_goes_on() {
    local file
    for file in /srv/{requests,queries}; do
        await "$file grows" '?*' sed -n "$(($(wc -l <"$file") + 5))p" "$file" >/dev/null
    done
    expect "$1, no request or query has failed" '' grep -vx ok /srv/{requests,queries}
    expect "$1, the traffic process is the same" "$2" traffic_processes
}

# Waits until the agent passes changes on to the traffic process, by giving the Ingress another host.
await_agent() {
    local host=$SRANDOM.test
    api /apis/networking.k8s.io/v1/namespaces/default/ingresses/site -X PATCH -H 'Content-Type: application/json-patch+json' --data-binary \
        '[{"op": "copy", "from": "/spec/rules/0", "path": "/spec/rules/1"}, {"op": "replace", "path": "/spec/rules/1/host", "value": "'"$host"'"}]' \
        >/dev/null
    await "a new host is served" site request_site "$host"
}

# set_cluster_settings JSON: replaces the settings of the last call.
set_cluster_settings() {
    expect "the cluster's settings are $1" '*"uid"*' \
        api '/api/v1/namespaces/kube-system/configmaps/kontiki-settings?fieldManager=guest&force=true' \
        -X PATCH -H 'Content-Type: application/apply-patch+yaml' \
        --data-binary "{apiVersion: v1, kind: ConfigMap, metadata: {name: kontiki-settings}, data: $1}"
}

check_traffic() {
    local process agent
    # Whatever fails, the clients end, and the next check finds a running agent.
    trap 'touch /srv/stop; systemctl start kontiki@agent' EXIT
    # An emulated agent can take longer than the default 40 s to stop and start. With no other node to vouch for it, its pods would be
    # marked as not ready.
    set_cluster_settings '{"node-monitor-grace-period": "5m"}'
    start_site
    await "the traffic process has a scope of its own" "$ONE_PROCESS_IN_A_SCOPE" traffic_processes
    process=$(traffic_processes)
    start_clients
    expect_traffic_goes_on "at first" "$process"
    systemctl restart kontiki@agent
    await_agent
    expect_traffic_goes_on "after a restart" "$process"
    systemctl stop kontiki@agent
    expect_traffic_goes_on "without an agent" "$process"
    systemctl start kontiki@agent
    await_agent
    expect_traffic_goes_on "after a start" "$process"
    agent=$(systemctl show --value --property MainPID kontiki@agent)
    systemctl kill --signal KILL kontiki@agent
    await "systemd replaces the killed agent" "!(0|$agent)" systemctl show --value --property MainPID kontiki@agent
    await_agent
    expect_traffic_goes_on "after SIGKILL" "$process"
    touch /srv/stop
    echo "$(wc -l </srv/requests) requests, $(wc -l </srv/queries) queries"
    set_cluster_settings '{}'
}

await_firewall_paths() {
    await_traffic
    await "a NodePort answers another machine" web-1 on_node_2 timeout 20 busybox wget -q -O - "http://$NODE_1:30001"
    await "a pod reaches the API" '' docker exec "$(container_of web-1)" nc -w 10 kubernetes.default.svc.cluster.local 443 -e sleep 0
}

check_firewalld() {
    expect "firewalld runs" running firewall-cmd --state
    start_web_servers
    await_firewall_paths
    # Shows that the firewall is in force: the replica listens at this port, which nobody has opened.
    expect "other ports stay closed" '*No route to host*' on_node_2 busybox nc -w 10 "$NODE_1" 6444
    firewall-cmd --quiet --reload
    echo "reloaded firewalld"
    await_firewall_paths
}

wireguard_key() {
    field "nodes/$1" '.metadata.annotations["kontiki.io/pod-network"] | fromjson | .wireguard.publicKey'
}

# Counts what node 2 receives on its link.
count_packets() {
    on_node_2 nft -f - <<RULES
destroy table inet link_counters
table inet link_counters {
    counter wireguard {}
    counter clear {}
    chain arrivals {
        type filter hook prerouting priority -400;
        iifname eth0 udp dport 8473 counter name wireguard
        iifname eth0 udp dport 8472 counter name clear
        iifname eth0 ip daddr 10.244.0.0/16 counter name clear
    }
}
RULES
}

check_wireguard() {
    local key
    start_web_servers
    sed -i -e '/^pod-network/d' -e '/^node-name/a pod-network = "wireguard"' /etc/kontiki/{agent,node-2}.toml
    systemctl restart kontiki@agent kontiki-node-2
    await "node 1 publishes a key" '?*=' wireguard_key node-1
    await "node 2 publishes a key" '?*=' wireguard_key node-2
    await "the nodes shake hands" '*latest handshake*' wg show
    await_traffic
    count_packets
    await_traffic
    expect "the link carries WireGuard" '*packets [1-9]*' on_node_2 nft list counter inet link_counters wireguard
    expect "the link carries nothing of pods in the clear" '*packets 0 *' on_node_2 nft list counter inet link_counters clear
    key=$(wireguard_key node-1)
    systemctl restart kontiki@agent
    await_traffic
    expect "the key outlasts a restart of the agent" "$key" wireguard_key node-1
    expect "the kernel has that key" "*$key*" wg show all public-key
}

ENDED='.status | "\(.phase) \(.containerStatuses[0] | "\(.state.terminated.exitCode) \(.restartCount)")"'

before_reboot() {
    rm -f /srv/{done,failed,graceful}
    pod 'done' node-1 'echo ran >>/srv/done'
    pod failed node-1 'echo ran >>/srv/failed; exit 3'
    # Its slow exit shows that the agent, the engine and the replica are all still there when it ends.
    pod graceful node-1 "trap 'sleep 5; echo ended >>/srv/graceful; exit 7' TERM; echo ran >>/srv/graceful; while :; do sleep 1; done"
    exists deployments/lasting ||
        kubectl create deployment lasting --image "$IMAGE" -- sh -c 'trap exit TERM; while :; do sleep 1; done' >/dev/null
    await "a pod has succeeded" 'Succeeded 0 0' field pods/done "$ENDED"
    await "a pod has failed" 'Failed 3 0' field pods/failed "$ENDED"
    await "a pod runs" ran cat /srv/graceful
    await "a Deployment is available" 1 field deployments/lasting .status.availableReplicas
    start_site
    # With the agent held back after the boot, the pods' statuses can only be those that it reported while shutting down.
    systemctl --quiet disable kontiki@agent
}

stop_order() {
    journalctl --boot -1 -o cat _PID=1 | sed -n 's/^\(Stopp[a-z]*\) kontiki@\([a-z]*\).*/\1 \2/p' | paste -s -d ,
}

running_containers() {
    docker ps -q --filter "name=$1" | wc -l
}

after_reboot() {
    # Whatever fails, the next check finds a running agent.
    trap 'systemctl --quiet enable --now kontiki@agent' EXIT
    expect "systemd stops the agent before the replica" '*Stopped agent,Stopping server,Stopped server' stop_order
    expect "a running pod gets its grace period" $'ran\nended' cat /srv/graceful
    await_replica
    expect "its end reached the replica" 'Failed 7 0' field pods/graceful "$ENDED"
    expect "its status names the shutdown" Terminated field pods/graceful .status.reason
    systemctl --quiet enable --now kontiki@agent
    # By the time a new pod has finished, the agent has seen the old ones.
    pod fresh node-1 'echo ran'
    await "a new pod runs" 'Succeeded 0 0' field pods/fresh "$ENDED"
    await "the Deployment's pod runs again" '[2-9]' running_containers lasting
    await "the Deployment is available" 1 field deployments/lasting .status.availableReplicas
    await "the Ingress answers again" site request_site site.test
    expect "the traffic process has a scope again" "$ONE_PROCESS_IN_A_SCOPE" traffic_processes
    start_web_servers
    await_firewall_paths
    expect "the pod that succeeded keeps its result" 'Succeeded 0 0' field pods/done "$ENDED"
    expect "the pod that failed keeps its result" 'Failed 3 0' field pods/failed "$ENDED"
    expect "the pod that was terminated keeps its result" 'Failed 7 0' field pods/graceful "$ENDED"
    expect "none of them ran again" $'ran\nran\nran\nended' cat /srv/{done,failed,graceful}
    expect "the agent warns of no pod's network" '' \
        journalctl --quiet --boot -u kontiki@agent --grep 'cannot be connected to the network'
}

# Removes what the checks have added beside Kontiki's own installation.
remove_additions() {
    if [ -e /etc/kontiki/node-2.toml ]; then
        systemctl --quiet disable --now kontiki-node-2
        DBUS_SYSTEM_BUS_ADDRESS=unix:path=/run/no-bus on_node_2 kontiki agent --cleanup --config /etc/kontiki/node-2.toml
        ip link delete node-2
        ip netns delete node-2
        rm -r /var/lib/kontiki/node-2
    fi
    systemctl --quiet disable --now kubectl-proxy
    systemctl reset-failed
    rm -f /etc/systemd/system/{kubectl-proxy,kontiki-node-2}.service /run/kubectl.sock
}

# After this check, only `scripts/checks/guest update` brings Kontiki back.
check_uninstall() {
    pod doomed node-1 'exec sleep 3600' '' 'terminationGracePeriodSeconds: 1'
    await_ready pods/doomed
    remove_additions
    expect "uninstall asks first" '*DELETE THE CLUSTER*nothing was changed*' kontiki uninstall
    expect "a traffic process runs" '*kontiki traffic *' kontiki_processes
    env -u KUBECONFIG kontiki uninstall --yes
    # Removing the package would stop a traffic process too.
    expect "uninstall ends all processes" '' kontiki_processes
    apt-get --quiet --quiet --yes purge kontiki >/dev/null
    machine_state >state-after
    expect "the machine is as it was before the installation" '' diff state-before state-after
}

# shellcheck source=scripts/lib/guest-runtime.sh
. "$(dirname "$0")/guest-runtime.sh"
# shellcheck source=scripts/lib/guest-power.sh
. "$(dirname "$0")/guest-power.sh"

"$@"
