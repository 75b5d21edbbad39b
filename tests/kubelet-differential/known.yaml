# The deliberate differences from the kubelet. `match` is searched in this line, in which values are JSON:
# POD | KEY: kubelet VALUE, Kontiki VALUE
# The keys of a running container start with [NAME]. An entry with `runtime` applies only to that runtime of the agent.
# `scripts/checks/differential-kubelet --verbose` shows what each entry matches.

# Kubernetes has changed since the kubelet's version.
- why: the event for an image that is on the node now also says that the pod may use it
  match: '\| event Normal Pulled .*: kubelet \["(.*already present on machine)"\], Kontiki \["\1 and can be accessed by the pod"\]$'
- why: so do the events for both images of a container whose image has changed
  match: '\| event Normal Pulled .*: kubelet \["(.*machine)", "(.*machine)"\], Kontiki \["\1( and can be accessed by the pod)", "\2\3"\]$'
- why: a resize now begins with the event ResizeStarted
  match: '\| event Normal ResizeStarted from kubelet: kubelet \(absent\)'
- why: the events of a resize now name the pod's generation
  match: '\| event Normal ResizeCompleted from kubelet: kubelet (.*)\}"\], Kontiki \1,\\"generation\\":2\}"\]$'
- why: since 1.37, the condition PodReadyToStartContainers says why it is false
  match: 'conditions\[PodReadyToStartContainers\]\.(reason|message): kubelet \(absent\), Kontiki "'

- why: a pod cannot use up the machine's process IDs, as if the kubelet had podPidsLimit
  match: 'cgroup pod pids\.max: kubelet "max", Kontiki "\d+"$'

- why: after a failed NodePublishVolume, the agent also repeats NodeStageVolume
  match: '^csi-failed-publish \| calls before the start: kubelet (.*ABORTED", )(.*), Kontiki \1"NodeStageVolume OK", \2$'

- why: with runAsGroup, Docker does not add the user's groups from the image
  runtime: docker
  match: '^(groups-merged|chart-promtail|chart-blackbox-exporter|chart-jenkins) \| \S+ process Groups:'
- why: Docker cannot leave out the image's groups, so the node rejects supplementalGroupsPolicy Strict
  runtime: docker
  match: '^groups-strict \|'
- why: Docker does not report the user and groups of a container
  runtime: docker
  match: 'Statuses\[[\w-]+\]\.user\.linux\.\w+: .*, Kontiki \(absent\)$'
- why: Docker has its own reason, exit code and message for a command that cannot be started
  runtime: docker
  match: '^missing-command \| (.*\.state\.terminated\.(reason|exitCode|message)|event Warning Failed .*): kubelet [^(].*, Kontiki [^(]'
- why: Docker has its own message for a registry that cannot be reached
  runtime: docker
  match: '^missing-image \| (.*\.waiting\.message: .*, Kontiki "Back-off|event Warning Failed .*, Kontiki .*"Error: ImagePullBackOff").*connection refused"'
- why: Docker's own mounts receive the host's mount events, and its containers may open /dev/console
  runtime: docker
  match: 'mount /(data)?: kubelet "([^"]*)", Kontiki "\2 master"$|devices\.list: kubelet "(.*)(c 5:2 rwm)", Kontiki "\3c 5:1 rwm, \4"$'
- why: Docker mounts /dev/shm with nosuid, nodev and noexec, and has no option to change that
  runtime: docker
  match: 'mount /dev/shm: kubelet "(\w+ rw),([^"]*)", Kontiki "\1,nosuid,nodev,noexec,\2"$'
