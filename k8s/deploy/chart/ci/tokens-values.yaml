# Service accounts' tokens, a pool on spot nodes, a Python pool with scratch on volumes, and every optional setting of a pod.
image:
  repository: registry.example.com/gristmill
  digest: sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef
imagePullSecrets: [{name: registry}]
serviceAccountTokens: {enabled: true}
serviceAccounts:
  masters: {annotations: {example.com/role: masters}}
  workers: {name: given}
service: {type: LoadBalancer, port: 443}
masters:
  replicas: 3
  priorityClassName: important
  nodeSelector: {kubernetes.io/arch: amd64}
  tolerations: [{key: dedicated, operator: Equal, value: masters, effect: NoSchedule}]
  podLabels: {azure.workload.identity/use: "true"}
  podAnnotations: {example.com/note: masters}
  env: [{name: RUST_BACKTRACE, value: "1"}]
  extraArgs: ["--password-cost=64MiB,2"]
pools:
  default: null
  spot:
    min: 0
    max: 200
    nodeSelector: {example.com/spot: "true"}
    tolerations: [{key: example.com/spot, operator: Exists, effect: NoSchedule}]
    priorityClassName: low
    topologySpreadConstraints:
      - maxSkew: 10
        topologyKey: topology.kubernetes.io/zone
        whenUnsatisfiable: ScheduleAnyway
        labelSelector: {matchLabels: {gristmill.dev/pool: spot}}
  python:
    capabilities: [python]
    reserved: true
    priority: -1
    devices: ["/dev/nvidia*"]
    image: {repository: "registry.example.com/gristmill-python", tag: 0.1.0}
    processes: isolated
    sandbox: required
    podLabels: {team: data}
    podAnnotations: {example.com/note: python}
    env: [{name: TZ, value: UTC}]
    extraArgs: ["--sandbox-read=/usr/share"]
    scratch: {size: 100Gi, storageClass: fast}
    runtimeClassName: gvisor
    affinity:
      nodeAffinity:
        requiredDuringSchedulingIgnoredDuringExecution:
          nodeSelectorTerms:
            - matchExpressions: [{key: kubernetes.io/os, operator: In, values: [linux]}]
