# Values with which several installations fit on one small machine.
masters:
  resources:
    requests: {cpu: 10m, memory: 64Mi, ephemeral-storage: 16Mi}
poolDefaults:
  slots: 1
  memory: 64MiB
  resources:
    requests: {cpu: 10m, memory: 64Mi, ephemeral-storage: 16Mi}
