# Each restart policy, on services that exit. They count their runs in files of the project's folder.
x-task: &task
  image: example.test/busybox:12
  volumes: [./runs:/runs]
  depends_on: [server]
services:
  server:
    build: {context: ., args: {BASE: example.test/busybox:12}}
    init: true
    restart: unless-stopped
    command: httpd -f -p 8000 -h /app
    environment: {EDIT: first-edit}
    ports: ["8108:8000"]
  default:
    <<: *task
    command: sh -c 'echo run >>/runs/default; exit 3'
  never:
    <<: *task
    restart: "no"
    command: sh -c 'echo run >>/runs/never'
  retried:
    <<: *task
    restart: on-failure:2
    command: sh -c 'echo run >>/runs/retried; exit 4'
  always:
    <<: *task
    init: true
    restart: always
    # Only every third run lasts.
    command: sh -c 'echo run >>/runs/always; [ $$(($$(wc -l </runs/always) % 3)) != 0 ] || exec httpd -f -p 8000'
