# The steps of `scripts/checks/guest cluster`. Each one needs the steps before it. Sourced by guest-cluster.sh.
#
# On a busy machine, a request to the emulated replica can time out. So commands that are safe to repeat go through `await`.
# shellcheck shell=bash

# The directories of a node's copies of standby volumes, as a glob for a guest's shell.
COPIES='/var/lib/kontiki/agent/local-volumes/.btrfs/*'
# Each guest has this file, in which the pod lists the rows that it has flushed to its volume.
ACKNOWLEDGED=/srv/acknowledged

# The command of docs/start/servers.md, without the flags that need the Internet. The last line allows for slow guests.
install_cluster() {
    kontiki install cluster anna@server-1 anna@server-2 --name production --ssh-config ssh-config \
        --virtual-ip "$VIRTUAL_IP" --backup-to /mnt/backups --backup-key backup.key \
        --timeout "$WAIT_SECONDS" --set node-monitor-grace-period=5m
}

# exit_code COMMAND...: prints the command's output, and then its exit code.
exit_code() {
    local code=0
    "$@" || code=$?
    echo "exit code $code"
}

# connect GUEST PORT: opens a TCP connection from the administrator's computer.
connect() {
    as_administrator timeout 10 bash -c ": </dev/tcp/${ADDRESSES[$1]}/$2"
}

# The agents listen at port 10250, which nobody has opened. firewalld rejects such packets, and ufw drops them.
expect_firewalls_in_force() {
    local guest
    for guest in "${GUESTS[@]}"; do
        await "$guest reaches its own port 10250" '' on "$guest" ": </dev/tcp/${ADDRESSES[$guest]}/10250"
    done
    expect "firewalld keeps that port closed" '*No route to host*' connect server-1 10250
    expect "ufw keeps that port closed" 'exit code 124' exit_code connect server-2 10250
}

step_firewalls() {
    local guest
    expect "firewalld runs on server-1" running on server-1 firewall-cmd --state
    on server-2 'ufw allow 22/tcp && ufw --force enable'
    expect "ufw runs on server-2" 'Status: active*deny (incoming)*' on server-2 ufw status verbose
    on server-1 mkdir -p /mnt/backups
    expect "the installation names the closed port" '*server-2: cannot reach 192.0.2.11:6443*exit code 1' exit_code install_cluster
    for guest in "${GUESTS[@]}"; do
        await "it has left nothing on $guest" '' on "$guest" "find /etc /usr/local /var/lib -maxdepth 3 -name '*kontiki*'"
    done
    # docs/operate/firewalls.md
    on server-1 'firewall-cmd --permanent --add-port=6443/tcp --add-port=80/tcp --add-port=443/tcp && firewall-cmd --reload'
    on server-2 ufw allow 80,443/tcp
}

# node_condition NODE TYPE
node_condition() {
    kubectl get node "$1" --output "jsonpath={.status.conditions[?(@.type == '$2')].status}"
}

step_install() {
    local guest
    for guest in "${GUESTS[@]}"; do
        expect "$guest lacks nftables" 'exit code 1' exit_code on "$guest" command -v nft
    done
    install_cluster
    expect "the context points at the virtual IP" "production https://$VIRTUAL_IP:6443" \
        kubectl config view --minify --output 'jsonpath={.current-context} {.clusters[0].cluster.server}'
    await "the status lists the replica, a backup and both nodes" '*replicas 1 of 1 up*is held by server-1*last backup*nodes 2 of 2 ready*' kontiki status
    for guest in "${GUESTS[@]}"; do
        expect "apt has installed nftables on $guest" '*Status: install ok installed*' on "$guest" dpkg --status nftables
        expect "systemd runs the agent of $guest" $'enabled\nactive' \
            on "$guest" 'systemctl is-enabled kontiki@agent && systemctl is-active kontiki@agent'
        await "$guest has opened its firewall for the pod network" True node_condition "$guest" kontiki.io/PodNetworkReachable
    done
    expect_firewalls_in_force
}

# The pod adds a unique row to its volume every second, and serves the file. Its last row before it ends can only reach the other
# node if the volume is sent once more after the pod has stopped.
create_writer() {
    kubectl apply --server-side --validate=false --filename - <<YAML
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: db}
spec:
  storageClassName: standby
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 256Mi}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: writer}
spec:
  strategy: {type: Recreate}
  selector: {matchLabels: {app: writer}}
  template:
    metadata: {labels: {app: writer}}
    spec:
      volumes:
        - {name: data, persistentVolumeClaim: {claimName: db}}
        - {name: srv, hostPath: {path: /srv}}
      containers:
        - name: main
          image: $IMAGE
          command:
            - /bin/sh
            - -c
            - |
              add_row() {
                  read -r id </proc/sys/kernel/random/uuid
                  echo "\$1 \$id" >>/data/rows && sync /data/rows && echo "\$1 \$id" >>$ACKNOWLEDGED
              }
              trap 'is_ending=true' TERM
              httpd -p 8000 -h /data
              until [ -n "\$is_ending" ]; do
                  add_row running
                  sleep 1
              done
              add_row ended
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: srv, mountPath: /srv}
---
apiVersion: v1
kind: Service
metadata: {name: writer}
spec: {selector: {app: writer}, ports: [{port: 8000}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: writer}
spec: {defaultBackend: {service: {name: writer, port: {number: 8000}}}}
YAML
}

# running_writer JSONPATH: prints a field of the pod that runs.
running_writer() {
    kubectl get pods --selector app=writer --field-selector status.phase=Running --output "jsonpath={.items[*]$1}"
}

# served_rows ADDRESS: prints the volume's file, as the Ingress at this address serves it.
served_rows() {
    as_administrator curl --silent --show-error --fail --max-time 30 "http://$1/rows"
}

# The status of each copy in `kontiki volume list`, as in "server-1 Standby(12s),server-2 Present".
copies() {
    kontiki volume list | awk '$4 == "default/db" { print $1, $3 }' | sort | paste --serial --delimiters ,
}

# await_new_row GUEST: waits until the pod on this guest has written another row, and sets `row` to it.
await_new_row() {
    local count
    count=$(on "$1" "wc --lines <$ACKNOWLEDGED")
    await "the pod writes on $1" 'running *' on "$1" "tail --lines +$((count + 1)) $ACKNOWLEDGED | tail --lines 1"
    row=$(on "$1" "grep ^running $ACKNOWLEDGED | tail --lines 1")
}

# await_current_standby OWNER STANDBY: a row that the pod writes from now on must arrive in the standby's file system.
await_current_standby() {
    local row
    await_new_row "$1"
    await "that row reaches the standby on $2" "*$row*" on "$2" "grep --no-filename '$row' $COPIES/mount/snapshots/*/rows"
    await "the list of volumes has the copy on $1" "*$1 Present*" copies
    await "the list of volumes has the standby on $2" "*$2 Standby(+([0-9ms]))*" copies
}

# save_rows FILE: saves the rows that the pod sees in its volume.
save_rows() {
    kubectl exec deployment/writer -- /bin/sh -c 'cat /data/rows' | sort >"$1"
}

# expect_no_row_lost ENDED: the volume has every acknowledged row, including the last rows of this many pods.
expect_no_row_lost() {
    local guest acknowledged=$CLUSTER_DIR/acknowledged stored=$CLUSTER_DIR/stored
    for guest in "${GUESTS[@]}"; do
        on "$guest" cat "$ACKNOWLEDGED"
    done | sort >"$acknowledged"
    await "the pod's file can be read" '' save_rows "$stored"
    expect "each pod that was stopped has written its last row" "$1" grep --count ^ended "$acknowledged"
    expect "the volume has all $(wc --lines <"$acknowledged") acknowledged rows" '' comm -23 "$acknowledged" "$stored"
}

await_ingresses() {
    local address
    for address in "$VIRTUAL_IP" "${ADDRESSES[@]}"; do
        await "the Ingress at $address reaches the pod" 'running *' served_rows "$address"
    done
}

# docs/guides/standby.md
step_standby() {
    local guest
    for guest in "${GUESTS[@]}"; do
        on "$guest" 'DEBIAN_FRONTEND=noninteractive apt-get --quiet --quiet --yes install btrfs-progs' >/dev/null
        on "$guest" touch "$ACKNOWLEDGED"
    done
    await "both nodes have the image" '*' kontiki image load image.tar
    # The later steps expect the volume on server-2.
    await "server-1 is cordoned" '*cordoned' kubectl cordon server-1
    await "the claim and the pod's Deployment are created" '*' create_writer
    await "the pod runs on server-2" server-2 running_writer .spec.nodeName
    await "server-1 is uncordoned" '*uncordoned' kubectl uncordon server-1
    await_current_standby server-2 server-1
    await_ingresses
}

# volume_mount GUEST: prints the ID and the type of the copy's mount.
volume_mount() {
    on "$1" "findmnt --noheadings --raw --output ID,FSTYPE --mountpoint $COPIES/mount"
}

step_restart() {
    local mount row
    expect "the volume is mounted" '+([0-9]) btrfs' volume_mount server-2
    mount=$(volume_mount server-2)
    # These are the two halves of `systemctl restart`, with a look at the machine in between.
    on server-2 systemctl stop kontiki@agent
    expect "without an agent, the volume stays mounted" "$mount" volume_mount server-2
    await_new_row server-2
    on server-2 systemctl start kontiki@agent
    await_current_standby server-2 server-1
    expect "the volume has the same mount" "$mount" volume_mount server-2
    await "the pod's container has not restarted" 0 running_writer '.status.containerStatuses[0].restartCount'
    expect_no_row_lost 0
}

# docs/operate/nodes.md
step_drain() {
    await "server-2 is drained" '*node/server-2 drained' \
        kubectl drain server-2 --ignore-daemonsets --delete-emptydir-data --timeout "${WAIT_SECONDS}s"
    await "the pod runs on server-1" server-1 running_writer .spec.nodeName
    await_current_standby server-1 server-2
    expect_no_row_lost 1
    await_ingresses
}

# reboot_cleanly GUEST: systemd must unmount the guest's copy, and must not have to give up on a unit or a device.
reboot_cleanly() {
    local guest=$1 console=$CLUSTER_DIR/$1/console.log journal=$CLUSTER_DIR/$1/shutdown.log lines began
    expect "$guest has a mounted copy" '+([0-9]) btrfs' volume_mount "$guest"
    lines=$(wc --lines <"$console")
    began=$(on "$guest" date +%s)
    with_guest "$guest" reboot_guest
    on "$guest" journalctl --boot -1 --since "@$began" --output cat _PID=1 >"$journal"
    expect "systemd has unmounted the copy" 'Unmounted *' grep '^Unmounted .*/\.btrfs/' "$journal"
    expect "no unit has timed out or failed to unmount" '' grep -e 'timed out' -e 'Failed unmounting' "$journal"
    expect "the shutdown has released all devices" '*All filesystems, swaps, loop devices* detached*' \
        grep --text systemd-shutdown <(tail --lines "+$lines" "$console")
    expect "no process has ignored the last SIGTERM" '' grep --text 'Waiting for process' <(tail --lines "+$lines" "$console")
}

step_reboot() {
    # The drained machine has the standby.
    reboot_cleanly server-2
    await "server-2 is uncordoned" '*uncordoned' kubectl uncordon server-2
    await_current_standby server-1 server-2
    # The other machine has the pod, its volume and the only replica, and is not drained.
    reboot_cleanly server-1
    await_current_standby server-1 server-2
    await_ingresses
    expect_no_row_lost 2
    expect_firewalls_in_force
}

# save_output FILE COMMAND...
save_output() {
    "${@:2}" | tee "$1"
}

step_doctor() {
    local guest
    # doctor exits with 1 if it finds an error.
    await "doctor finds no error in the cluster" '*' save_output "$CLUSTER_DIR/doctor.log" kontiki doctor
    for guest in "${GUESTS[@]}"; do
        await "doctor finds no error on $guest" '*' save_output "$CLUSTER_DIR/$guest/doctor.log" on "$guest" kontiki doctor
    done
}
