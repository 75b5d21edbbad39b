# Pods that are changed while they run. They have the form of pods.yaml, and:
#   when    the states in which the pod is changed (default ready); `until` has those that follow the change
#   update  the changes, in this order:
#     images          CONTAINER: a tag of images.py, or a full reference
#     resize          CONTAINER: its resources
#     ephemeral       NAME: a container to add
#     metadata, spec  a strategic merge patch

# The kubelet loses a last state when it collects the previous container, which it may do at any time.
.restarted: &restarted {until: "ready, restarted", racy: lastState}
# Whether the kubelet counts a deleted pod as initialized depends on which of its statuses it has read back.
.initializing: &initializing {when: initializing, racy: ^last status}
.new-image: &new-image {<<: *restarted, image: plain, update: {images: {main: second}}}
.resources: &resources {requests: {cpu: 20m, memory: 32Mi}, limits: {cpu: 500m, memory: 64Mi}}
.restart-for-memory: &restart-for-memory [{resourceName: memory, restartPolicy: RestartContainer}]

update-deadline: {update: {spec: {activeDeadlineSeconds: 1}}, until: ended}
update-tolerations: {update: {spec: {tolerations: [{key: added, operator: Exists}]}}, until: "ready, observed"}
update-downward-api:
  record: true
  volumes:
    about:
      downwardAPI:
        items: [{path: labels, fieldRef: {fieldPath: metadata.labels}}, {path: note, fieldRef: {fieldPath: "metadata.annotations['note']"}}]
  mounts: [about:/about]
  env: {LABEL: "metadata.labels['app']"}
  run: (until grep -q changed /about/labels; do sleep 1; done; (cat /about/*; echo) >/record/files) & exec program
  update: {metadata: {labels: {app: changed, tier: null}, annotations: {note: new}}}
  until: ready, recorded files

update-image-always: *new-image
update-image-on-failure: {<<: *new-image, restartPolicy: OnFailure}
update-image-never: {<<: *new-image, restartPolicy: Never}
update-image-container-rule:
  <<: *restarted
  restartPolicy: Never
  containers:
    main: {image: plain, restartPolicy: Never, restartPolicyRules: [{action: Restart, exitCodes: {operator: In, values: [42]}}]}
  update: {images: {main: second}}
# Tekton ends the sidecars of a task this way.
update-image-to-exit: {restartPolicy: Never, image: plain, update: {images: {main: exits}}, until: ended, racy: lastState}
update-image-missing:
  restartPolicy: Never
  image: plain
  imagePullPolicy: Never
  update: {images: {main: missing}}
  until: ended
update-image-of-finished:
  restartPolicy: Never
  containers: {done: {image: exits}, main: {}}
  when: running
  update: {images: {done: second}}
  until: running, observed
update-image-of-init:
  <<: *initializing
  init: {first: {image: plain}}
  update: {images: {first: second}}
  until: initializing, observed
update-image-of-finished-init:
  init: {first: {image: exits}}
  update: {images: {first: second}}
  until: ready, observed
update-image-of-sidecar:
  <<: *restarted
  restartPolicy: Never
  init: {proxy: {image: plain, restartPolicy: Always}}
  update: {images: {proxy: second}}
update-image-of-starting-sidecar:
  <<: *initializing
  init: {proxy: {image: plain, restartPolicy: Always, probes: {startup: {exec: {command: ["false"]}, failureThreshold: 100}}}}
  update: {images: {proxy: second}}
  until: initializing, observed

update-resize:
  <<: *resources
  update: {resize: {main: {requests: {cpu: 30m}, limits: {cpu: 600m, memory: 96Mi}}}}
  until: ready, resized
update-resize-sidecar:
  init: {proxy: {<<: *resources, restartPolicy: Always}}
  update: {resize: {proxy: {limits: {memory: 96Mi}}}}
  until: ready, resized
update-resize-by-restart:
  <<: [*resources, *restarted]
  restartPolicy: OnFailure
  resizePolicy: *restart-for-memory
  update: {resize: {main: {limits: {memory: 96Mi}}}}
update-resize-memory-request:
  <<: [*resources, *restarted]
  resizePolicy: *restart-for-memory
  update: {resize: {main: {requests: {memory: 48Mi}}}}

update-ephemeral:
  volumes: {config: configMap}
  update: {ephemeral: {shell: {mounts: [config:/config], targetContainerName: main}, once: {run: exit 3}}}
  until: ready, ephemeral running, ephemeral terminated
  # The kernel kills an ephemeral container when its target exits, perhaps before it has handled its own signal.
  racy: ^last status.ephemeralContainerStatuses\[shell\].state
update-ephemeral-while-initializing:
  <<: *initializing
  init: {first: {image: plain}}
  update: {ephemeral: {shell: {}}}
  until: initializing, ephemeral running
