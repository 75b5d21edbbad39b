#!/bin/sh
set -e
if [ ! -e "$PGDATA/PG_VERSION" ]; then
    initdb --no-sync --auth=trust
    echo 'host all all all trust' >>"$PGDATA/pg_hba.conf"
fi
exec postgres -h '*' -k /tmp -c fsync=off -c jit=off -c "cluster_name=$EDIT-$(cat /app/version)"
