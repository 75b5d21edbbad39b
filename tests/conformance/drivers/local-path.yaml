# What the suite may expect of the StorageClass `local-path`, in the format of its flag --storage.testdriver.
StorageClass:
  FromExistingClassName: local-path
DriverInfo:
  Name: local-path.kontiki.io
  SupportedSizeRange: {Min: 1Mi}
  StressTestOptions: {NumPods: 4, NumRestarts: 5}
  Capabilities:
    persistence: true
    exec: true
    fsGroup: true
    multipods: true
    singleNodeVolume: true
    readWriteOncePod: true
    controllerExpansion: true
