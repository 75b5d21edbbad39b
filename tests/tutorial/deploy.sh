#!/usr/bin/env bash
# Follows docs/start/deploy.md under steady requests, and then wipes all servers and follows docs/operate/rebuild.md: deploy.sh FOLDER,
# where FOLDER/release has a release's files. scripts/test-tutorial starts this script in namespaces of its own.
set -euo pipefail
# shellcheck source=scripts/lib/env.sh
. "$(dirname "$0")/../../scripts/lib/env.sh"
# shellcheck source=scripts/lib/machines.sh
. "$ROOT/scripts/lib/machines.sh"
# shellcheck source=tests/tutorial/follow.sh
. "$ROOT/tests/tutorial/follow.sh"
cd "$ROOT"

URL=https://shop.example.com/
SERVERS=(server-{1..4})
S3=http://$NET.1:9000

move_backups_to_bucket() {
    "$KONTIKI_MOTO_SERVER" --host "$NET.1" --port "${S3##*:}" >"$work/s3.log" 2>&1 &
    eventually_prints "" curl --fail --silent --noproxy '*' --request PUT "$S3/backups"
    printf '%s\n' '[default]' 'aws_access_key_id = test' 'aws_secret_access_key = test' >"$work/s3-credentials"
    as_user client "kontiki config set backup.to=s3://backups/prod backup.s3.endpoint=$S3 \
        --from-file backup.s3.credentials=$work/s3-credentials"
}

follow_tutorial() {
    local visitor
    cp tests/tutorial/visitor.py "$work/"
    as_user client "python3 $work/visitor.py $URL stop" >"$work/visitor.log" 2>&1 &
    visitor=$!
    follow_page docs/start/deploy.md client | tee "$work/deploy.log"
    as_user client 'touch stop'
    wait "$visitor" || die "requests have failed: $(<"$work/visitor.log")"
    prints "versions 1 2 1." cat "$work/visitor.log"
    cat "$work/visitor.log"
    # Only the first release uploads megabytes.
    [ "$(grep -c 'uploaded .* MB' "$work/deploy.log")" = 1 ] || die "the base image was not uploaded exactly once"
    prints server-4 as_user client 'kubectl get pods -l app.kubernetes.io/name=web -o wide'
}

# The pipeline builds version 1 again, which the cluster still has.
run_pipeline() {
    follow_page docs/guides/ci.md client --from "Give a pipeline a token" --until "Deploy from a pipeline" --replace ' -n shop' ' -n default'
    refuses Forbidden as_user client 'kubectl --kubeconfig deployer.yaml get nodes'
    as_user client "sed -i 's/^VERSION = .*/VERSION = \"1\"/; s/^PORT = .*/PORT = 8000/' shop/app.py"
    # shellcheck disable=SC2016
    prints "the cluster has this image" follow_page docs/guides/ci.md client --from "Deploy from a pipeline" \
        --replace 'export KUBECONFIG' 'cd shop; DEPLOYER_KUBECONFIG=$(<~/deployer.yaml); export KUBECONFIG'
}

# Prints the figures of docs/reference/performance.md: what a one-line edit costs after its build. It deploys with the
# pipeline's token, which must be enough to upload an image.
measure_edit() {
    say "an edit of one line, with: up $*"
    as_user client "export KUBECONFIG=~/deployer.yaml; cd shop; echo '# $*' >>app.py; kontiki compose build --quiet 2>/dev/null
        TIMEFORMAT='%1R s after the build'; time kontiki compose up $*"
}

# Prints the number of a new visit.
visit() {
    as_user client "curl $URL" | sed -n 's/^version 1, visit //p'
}

last_snapshot() {
    as_user client 'kontiki status --json' | jq -r .backup.last.location
}

has_snapshot_after() {
    [ "$(last_snapshot)" != "$1" ]
}

back_up() {
    as_user client 'kubectl uncordon -l kubernetes.io/os'
    eventually_prints "" as_user client 'kontiki volume backup default/shop-data'
    local snapshot
    snapshot=$(last_snapshot)
    as_user client 'kontiki config set backup.interval=1m'
    eventually_prints "" has_snapshot_after "$snapshot"
    as_user client 'cat backup.key' >"$work/backup.key"
}

rebuild() {
    local name printed
    for name in "${SERVERS[@]}"; do
        stop_machine "$name"
    done
    for name in "${SERVERS[@]}"; do
        start_machine "$name" "1${name#server-}"
        as_user "$name" "sudo sh install.sh $work/release; echo 'virtual-ip = \"$NET.10\"' >server.toml"
    done
    printed=$(as_user server-1 "sudo kontiki snapshot restore s3://backups/prod --identity $work/backup.key \
        --s3-endpoint $S3 --s3-credentials-file $work/s3-credentials --to /var/lib/kontiki/server")
    as_user server-1 "sudo kontiki install server --no-node --config server.toml; $(grep -o 'kontiki config set [^`]*' <<<"$printed")"
    for name in "${SERVERS[@]}"; do
        as_user server-1 "kontiki certificates revoke node $name"
    done
    as_user server-1 'sudo kontiki install agent'
    for name in server-{2,3}; do
        as_user "$name" "$(join_command server) --config server.toml"
    done
    as_user server-4 "$(join_command node)"
    as_user server-1 'kontiki volume restore --missing'
}

join_command() {
    as_user server-1 "kontiki token create --role $1" | grep -o 'echo .*kontiki install .*'
}

start_machines "$1"
start_machine server-4 14
trap '[ $? = 0 ] || print_logs "${SERVERS[@]}"' EXIT
start_engine_and_mirror
as_root client sh -e "$work/use-engine.sh"
prepare_laptop "${SERVERS[@]}"
follow_page docs/start/servers.md client
as_user client "kontiki config set 'registry-mirrors=docker.io http://$NET.1:5000'"
move_backups_to_bucket
follow_tutorial
run_pipeline
measure_edit --wait
measure_edit --rollback-on-failure

say "all servers are wiped, and rebuilt from the bucket"
last_visit=$(visit)
back_up
stop_last_daemon
rebuild
eventually_prints "version 1" as_user client "curl $URL"
[ "$(visit)" -gt "$last_visit" ] || die "the rebuilt database has lost visits"
say "the site answers again, without a build"
