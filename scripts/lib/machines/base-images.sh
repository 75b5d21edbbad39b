#!/usr/bin/env bash
# base-images.sh FOLDER REGISTRY: the test reaches no public registry, so this makes stand-ins for the images of docs/start/deploy.md
# from Debian's installed packages, and moves them to a mirror.
set -euo pipefail
folder=$1 registry=$2

# With the application's layers, the image has a little over 85 MB.
PYTHON_IMAGE_BYTES=85000000

make_python() {
    local root=$folder/python python libraries
    python=$(realpath /usr/bin/python3)
    local files=("$python" "/usr/lib/${python##*/}" /usr/lib/python3/dist-packages/psycopg2)
    mapfile -t libraries < <(find "${files[@]}" \( -name '*.so' -o -path "$python" \) -type f -exec ldd {} + | grep -v :$ | grep -o '/[^ ]*' | sort -u)
    mkdir -p "$root"/{bin,tmp}
    cp --parents -rL "${files[@]}" "${libraries[@]}" "$root"
    rm -rf "$root/usr/lib/${python##*/}"/config-*
    install /bin/busybox "$root/bin/sh"
    ln -s "$python" "$root/bin/python3"
    printf '%s\n' '#!/bin/python3' 'import psycopg2' | install /dev/stdin "$root/bin/pip"
    # Random bytes, so that compression cannot hide an upload of this layer.
    head -c $((PYTHON_IMAGE_BYTES - $(du -sb "$root" | cut -f 1))) /dev/urandom >"$folder/padding"
    mv "$folder/padding" "$root/"
    tar -C "$root" -c . | docker import --change 'ENV PATH=/bin' - "$1"
}

make_postgres() {
    "$(dirname "$0")/../../../tests/support/postgres-image.sh" "$folder/postgres" postgres-programs
    mkdir "$folder/context"
    cat >"$folder/context/start" <<'END'
if [ ! -e "$PGDATA/PG_VERSION" ]; then
    echo "$POSTGRES_PASSWORD" >/tmp/password
    initdb --no-sync --pwfile /tmp/password --auth-local trust --auth-host scram-sha-256 || exit
    echo 'host all all all scram-sha-256' >>"$PGDATA/pg_hba.conf"
fi
exec postgres -c listen_addresses='*'
END
    cat >"$folder/context/Dockerfile" <<'END'
FROM postgres-programs
RUN busybox --install -s /bin && mkdir -p /var/lib/postgresql/data /var/run/postgresql && chown -R postgres /var/*/postgresql
COPY start /
USER postgres
VOLUME /var/lib/postgresql/data
STOPSIGNAL SIGINT
CMD ["sh", "/start"]
END
    docker build --quiet --tag "$1" "$folder/context"
}

make_python "$registry/library/python:3.13-slim"
make_postgres "$registry/library/postgres:17"
for image in python:3.13-slim postgres:17; do
    docker push --quiet "$registry/library/$image"
done
docker image prune --all --force
