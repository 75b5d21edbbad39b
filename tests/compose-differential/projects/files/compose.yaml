# Secrets, configs, variables and each kind of mount, for a user other than root.
services:
  site:
    build: {context: ., args: {BASE: example.test/busybox:12}}
    init: true
    user: app
    group_add: ["3000"]
    hostname: files-host
    working_dir: /public
    command:
      - sh
      - -c
      - |
        echo "$$EDIT" >>/output/starts
        cat /run/secrets/password /run/secrets/token /etc/motd /etc/banner /input/note /public/seed /app/version >index.html
        exec httpd -f -p 8000
    env_file: site.env
    environment: {EDIT: first-edit, EMPTY: "", INTERPOLATED: "${COLOUR}-${UNSET:-default}", LITERAL: "$$(EDIT) $$HOME"}
    secrets: [password, token]
    configs:
      - {source: motd, target: /etc/motd}
      - {source: banner, target: /etc/banner, mode: 0444}
    volumes: [./input:/input:ro, ./output:/output, public:/public, /scratch]
    tmpfs: [/memory]
    ports: ["8110:8000"]
    depends_on:
      prepare: {condition: service_healthy}
  prepare:
    image: example.test/busybox:12
    init: true
    read_only: true
    command: sh -c 'chmod 777 /output; exec sleep 1d'
    healthcheck: {test: "stat -c %a /output | grep 777", interval: 1s, retries: 100}
    volumes: [./output:/output]
secrets:
  password: {file: input/password}
  token: {environment: COLOUR}
configs:
  motd: {file: input/motd}
  banner: {content: "${COLOUR} banner\n"}
volumes:
  public:
