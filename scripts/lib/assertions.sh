# Assertions for the scripts that test clusters through their commands. Sourced after env.sh.
# shellcheck shell=bash

# prints TEXT COMMAND...: the command must succeed and print the text.
prints() {
    local output
    output=$("${@:2}" 2>&1) || die "\`${*:2}\` failed: $output"
    [[ $output == *"$1"* ]] || die "\`${*:2}\` did not print \"$1\": $output"
}

# refuses TEXT COMMAND...: the command must fail and print the text.
refuses() {
    local output
    ! output=$("${@:2}" 2>&1) || die "\`${*:2}\` succeeded: $output"
    [[ $output == *"$1"* ]] || die "\`${*:2}\` did not print \"$1\": $output"
}

# eventually_prints TEXT COMMAND...: repeats the command until it succeeds and prints the text.
eventually_prints() {
    local output deadline=$((SECONDS + 300))
    until output=$("${@:2}" 2>&1) && [[ $output == *"$1"* ]]; do
        [ "$SECONDS" -lt "$deadline" ] || die "\`${*:2}\` never printed \"$1\": $output"
        sleep 0.2
    done
}

# eventually COMMAND...: repeats the command until it succeeds.
eventually() {
    local output deadline=$((SECONDS + 120))
    until output=$("$@" 2>&1); do
        [ "$SECONDS" -lt "$deadline" ] || die "timed out waiting for \`$*\` to succeed. Its last output was: $output"
        sleep 0.2
    done
}

# Prints a manifest with the sample pod web-0. The pod is reachable at NodePort 30080, at port 8080 of a LoadBalancer, and through an Ingress.
web_manifest() {
    cat <<END
apiVersion: v1
kind: Pod
metadata: {name: web-0, labels: {app: web}}
spec:
  containers:
  - {name: web, image: "kontiki-sample:v1", env: [{name: POD_NAME, value: web-0}]}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: LoadBalancer, selector: {app: web}, ports: [{port: 8080, nodePort: 30080}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec: {defaultBackend: {service: {name: web, port: {number: 8080}}}}
END
}

# answers PORT [PREFIX...]: waits until the pod web-0 answers at this port of localhost. PREFIX is a command that runs curl on another machine.
answers() {
    eventually_prints web-0 "${@:2}" curl --silent --show-error --noproxy '*' --max-time 5 "http://127.0.0.1:$1/"
}

# Fails if a container, network, volume or image of a cluster is left in the engine at DOCKER_HOST.
has_no_cluster() {
    local left
    left=$(docker ps --all --format '{{.Names}} {{.Labels}}' && docker network ls && docker volume ls && docker images)
    ! grep -E 'kontiki-[0-9a-f]{16}|kontiki\.cluster|kontiki-node' <<<"$left" || die "the deleted cluster has left the objects above in Docker Engine"
}
