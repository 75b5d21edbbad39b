# `scripts/checks/guest power-cuts`, in the guest. Sourced by guest.sh.
# shellcheck shell=bash

REGISTRY=10.0.2.100:5000

# Installs a replica and a node with their data on the second disk, which each boot mounts up to 20 s after they have started.
install_on_late_disk() {
    # The node needs none of these, and they take much of a boot's time.
    systemctl --quiet mask --now docker.socket docker containerd firewalld
    cat >/etc/systemd/system/late-disk.service <<'UNIT'
[Unit]
After=kontiki@server.service kontiki@agent.service
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=bash -c 'sleep $$((RANDOM %% 20))'
UNIT
    mkdir /var/lib/kontiki
    echo '/dev/vdb /var/lib/kontiki ext4 nofail,x-systemd.requires=late-disk.service 0 0' >>/etc/fstab
    mount /var/lib/kontiki
    apt-get --quiet --quiet --yes install ./kontiki.deb >/dev/null
    env -u KUBECONFIG kontiki install server --name node-1 --runtime builtin --timeout "$WAIT_SECONDS"
    cp /var/lib/kontiki/server/identity.toml .
    start_kubectl_proxy
    await_replica
    set_cluster_settings "{\"insecure-registries\": \"http://$REGISTRY\"}"
}

start_database() {
    kubectl create -f - >/dev/null <<YAML
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      securityContext: {runAsUser: 999, runAsGroup: 999}
      containers:
        - name: main
          image: $REGISTRY/postgres:v1
          command:
            - sh
            - -c
            - |
              [ -e /data/db ] || { initdb --no-locale /data/db && echo host all all all trust >>/data/db/pg_hba.conf; }
              exec postgres -D /data/db -k /tmp -h '*'
          volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {type: NodePort, selector: {app: db}, ports: [{port: 5432, nodePort: 30432}]}
YAML
    await "the database answers" '' sql --command 'create table if not exists rows (id text)'
    cat >/etc/systemd/system/insert-rows.service <<UNIT
[Service]
ExecStart=bash $PWD/scripts/lib/guest.sh insert_rows
[Install]
WantedBy=multi-user.target
UNIT
    systemctl --quiet enable --now insert-rows
    # The test's own files must survive the first cut.
    sync
}

sql() {
    local psql=(/srv/postgres/usr/lib/postgresql/*/bin/psql)
    PGCONNECT_TIMEOUT=10 chroot /srv/postgres "${psql[0]#/srv/postgres}" --host "$NODE_1" --port 30432 --username postgres \
        --no-psqlrc --quiet --no-align --tuples-only "$@"
}

# psql prints a row once it is committed.
insert_rows() {
    while :; do
        sql <<<"insert into rows values ('<' || gen_random_uuid() || '>') returning id \watch 0.2" >/dev/ttyS1 || true
        sleep 3
    done
}

stored_rows() {
    sql --command 'select id from rows'
}

# pull_files TAG: creates a pod that checks its image's files at each start.
pull_files() {
    expect "pod files-$1 is created" '*"uid"*' api "$(path_of pods)" -H 'Content-Type: application/yaml' --data-binary @- <<YAML
apiVersion: v1
kind: Pod
metadata: {name: files-$1}
spec:
  containers:
    - name: main
      image: $REGISTRY/files:$1
      command: [/bin/sh, -c, 'echo \$(md5sum -c /sums | grep -c OK) \$(cat /proc/sys/kernel/random/boot_id); exec sleep 3600']
YAML
}

# check_after_power_cut TAG
check_after_power_cut() {
    expect "the cluster is the same" '' diff identity.toml /var/lib/kontiki/server/identity.toml
    expect "nothing was written below the mount point" '' unshare --mount sh -c 'umount --lazy /var/lib/kontiki && ls -A /var/lib/kontiki'
    await "the image has all its files" "64 $(</proc/sys/kernel/random/boot_id)" api "$(path_of "pods/files-$1/log")"
    api "$(path_of "pods/files-$1")?gracePeriodSeconds=1" -X DELETE >/dev/null
}

# Shows that the disk really was late.
check_services_waited() {
    local role
    for role in server agent; do
        expect "the $role has waited for its disk" '*is not mounted*' journalctl --quiet -u "kontiki@$role" --grep waiting
    done
}
