# PostgreSQL, a migration that has to complete, and an application that waits for both.
x-client: &client
  image: example.test/postgres:12
  environment: {PGHOST: db, PGUSER: app, PGDATABASE: postgres, PGCONNECT_TIMEOUT: 10, PATH: /usr/lib/postgresql/15/bin:/bin}
services:
  db:
    build: {context: ., args: {BASE: example.test/postgres:12}}
    user: app
    command: sh /app/postgres.sh
    environment: {EDIT: first-edit, PGDATA: /database/data, PATH: /usr/lib/postgresql/15/bin:/bin}
    volumes: [database:/database]
    stop_signal: SIGINT
    healthcheck: {test: pg_isready -h 127.0.0.1 -d postgres, interval: 1s, retries: 100}
  migrate:
    <<: *client
    command: [psql, -c, "create table if not exists migrations (run serial); insert into migrations default values"]
    depends_on:
      db: {condition: service_healthy}
  shop:
    <<: *client
    init: true
    command:
      - sh
      - -c
      - >-
        exec nc -ll -p 8000 -e psql -Atc
        "select current_setting('cluster_name'), inet_client_addr(), count(*) || ' migrations' from migrations"
    ports: ["8102:8000"]
    depends_on:
      migrate: {condition: service_completed_successfully}
volumes:
  database:
