# What the suite may expect of the StorageClass `standby`, in the format of its flag --storage.testdriver.
StorageClass:
  FromExistingClassName: standby
DriverInfo:
  Name: standby.kontiki.io
  SupportedSizeRange: {Min: 256Mi}
  StressTestOptions: {NumPods: 4, NumRestarts: 5}
  Capabilities:
    persistence: true
    exec: true
    fsGroup: true
    multipods: true
    singleNodeVolume: true
    readWriteOncePod: true
    controllerExpansion: true
