# Values of the chart. values.schema.json rejects any others. Sizes are Kubernetes quantities (10Gi), except those that are passed to
# gristmill's own flags (4GiB). Durations are written as 5m.

# Name of all objects: at most 24 lower-case letters, digits and dashes. Default: the release's name.
fullnameOverride: ""

# Renders manifests for use without Helm: adds a Namespace, turns hooks into plain objects, and omits labels, annotations and tests that
# only Helm reads. Default: false.
plain: false

image:
  # Registry and name, without a tag. Default: gristmill, the name that deploy/build-images uses, without a registry.
  repository: gristmill
  # Tag. Default: the chart's appVersion.
  tag: ""
  # sha256:…; overrides the tag. Default: none.
  digest: ""
  # Always, IfNotPresent or Never. Default: IfNotPresent.
  pullPolicy: IfNotPresent

# Secrets with credentials for the registry, each as {name: NAME}. Default: none.
imagePullSecrets: []

# User and group of all processes. null: the platform assigns them (OpenShift).
user:
  # User id, not 0. Default: 65532.
  uid: 65532
  # Group id, not 0; also the fsGroup of volumes. Default: 65532.
  gid: 65532

masters:
  # Number of masters: 1, 3 or 5. Three tolerate the loss of one, five of two. Default: 3.
  replicas: 3
  # Keeps masters of different clusters from forming one when they first start. Not a secret. Default: NAMESPACE/NAME.
  clusterToken: ""
  # Time without a heartbeat after which masters elect another leader. Raise it if a round trip between masters, or a pause of a
  # throttled pod, can take a third of it. Default: 600ms.
  electionTimeout: ""
  # Interval between the leader's heartbeats. Default: a third of electionTimeout.
  heartbeat: ""
  # Time without a sign of life after which a worker is lost. Default: 10s.
  workerTimeout: ""
  # How long the history and the logs of a job stay after its end, at least 1d. Default: for ever.
  retention: ""
  volume:
    # Size for each master. Holds the replicated log and uploads in progress. Default: 10Gi.
    size: 10Gi
    # Class for ReadWriteOnce volumes on a fast disk. Default: the cluster's default class.
    storageClass: ""
  # Size of /tmp in the container, on the node's disk. Default: 256Mi.
  tmpSize: 256Mi
  # Resources of one master. A container that exceeds its memory limit is killed. Default: a quarter of a core, 512Mi to 1Gi.
  resources:
    requests: {cpu: 250m, memory: 512Mi, ephemeral-storage: 256Mi}
    limits: {memory: 1Gi, ephemeral-storage: 1Gi}
  # Seconds to transfer leadership after a SIGTERM. Default: 60.
  terminationGracePeriodSeconds: 60
  # Priority class. Default: the cluster's default class.
  priorityClassName: ""
  # Labels that a node must have. Default: any node.
  nodeSelector: {}
  # Tolerated taints. Default: none.
  tolerations: []
  # Affinity rules. Default: prefer a separate node for each master.
  affinity: {}
  # Topology spread constraints. Default: spread over zones where possible.
  topologySpreadConstraints: []
  # Additional labels of the pods, such as azure.workload.identity/use. Default: none.
  podLabels: {}
  # Additional annotations of the pods. Default: none.
  podAnnotations: {}
  # Additional environment variables, written like a container's env. Default: none.
  env: []
  # Additional flags for `gristmill master`. Default: none.
  extraArgs: []

# Values of each pool that `pools` does not override.
poolDefaults:
  # Minimum number of pods. Default: 1.
  min: 1
  # Maximum number of pods. Default: 10.
  max: 10
  # Workers beyond min are drained after being idle for this time. Default: 5m.
  idle: 5m
  # Maximum number of pods that have not started to work. Default: 10.
  pending: 10
  # A pod that has not registered within this time is deleted, and the reason reported. Default: 10m.
  startWithin: 10m
  # What the image can run besides built-in apps and WebAssembly, such as python. Default: nothing.
  capabilities: []
  # Whether it runs only jobs that require one of its capabilities, or the pool itself. Default: false.
  reserved: false
  # Of the pools that can run a task, the one with the highest grows first; -1000 to 1000. Default: 0.
  priority: 0
  # Another image for workers: repository, tag, digest. Default: the masters' image.
  image: {}
  # Concurrent tasks in a worker, 1 to 1024. Use the number of requested cores. Default: 2.
  slots: 2
  # Memory of all tasks together (--memory). The rest of the container's limit is for users' code and the program itself. Default: 2GiB.
  memory: 2GiB
  # Cache on the scratch volume for inputs from a bucket (--input-cache). Unused without buckets. Default: 4GiB.
  inputCache: 4GiB
  # Whether jobs may run their own programs: never, isolated (without network) or network. Default: never.
  processes: never
  # Sandbox for these programs, from Landlock and seccomp, which need no privileges. auto: workers start only with both; required: only
  # with all of the sandbox, which needs Linux 6.12; optional: even without, so that every job can read the store. Default: auto.
  sandbox: auto
  # Maximum that one task of such a program may write (--code-scratch). Default: 2GiB.
  codeScratch: 2GiB
  # Devices that these programs may use, such as /dev/nvidia* (--sandbox-device). Default: none.
  devices: []
  # With devices: size of /dev/shm, which counts towards the container's memory. Default: 1Gi.
  sharedMemory: 1Gi
  # Additional volumes, written like those of a pod, such as a claim with a cache of models. Default: none.
  volumes: []
  # Their mounts, written like those of a container. The programs of all jobs may read them. Default: none.
  volumeMounts: []
  scratch:
    # Size for spills, segments and fetched inputs. A task fails when nine tenths are used. Default: 10Gi.
    size: 10Gi
    # Class for a separate volume, which is deleted with the pod. Default: none, scratch is on the node's disk.
    storageClass: ""
  # Size of /tmp in the container, on the node's disk. Default: 256Mi.
  tmpSize: 256Mi
  # Resources of one pod. ephemeral-storage must cover scratch and /tmp, so that the scheduler accounts for them. Lower it if scratch
  # has a storageClass. Default: 2 cores, 4Gi, 11Gi of the node's disk.
  resources:
    requests: {cpu: "2", memory: 4Gi, ephemeral-storage: 11Gi}
    limits: {memory: 4Gi, ephemeral-storage: 12Gi}
  # Seconds to drain after a SIGTERM. A drain takes at most 300. Default: 330.
  terminationGracePeriodSeconds: 330
  # Priority class. Default: the cluster's default class.
  priorityClassName: ""
  # Runtime class, such as gvisor. Default: the cluster's default runtime.
  runtimeClassName: ""
  # Labels that a node must have. Default: any node.
  nodeSelector: {}
  # Tolerated taints, such as those of spot nodes. Default: none.
  tolerations: []
  # Affinity rules. Default: none.
  affinity: {}
  # Topology spread constraints. Default: none.
  topologySpreadConstraints: []
  # Additional labels of the pods. Default: none.
  podLabels: {}
  # Additional annotations of the pods. Default: none.
  podAnnotations: {}
  # Additional environment variables, written like a container's env. Default: none.
  env: []
  # Additional flags for `gristmill worker`. Default: none.
  extraArgs: []

# Pools by name: 1 to 16 lower-case letters, digits and dashes. null removes a pool. Without any pool, masters create no pods.
pools:
  # Has all values of poolDefaults.
  default: {}

store:
  # s3://BUCKET/PREFIX, az://CONTAINER/PREFIX or gs://BUCKET/PREFIX. Default: none, the store is a shared volume.
  url: ""
  # With a URL: a Secret whose keys are variables from docs/guides/stores.md, such as AWS_ACCESS_KEY_ID. Default: none; the service accounts
  # then need a cloud identity.
  existingSecret: ""
  # With a URL: variables that are not secret, such as AWS_REGION: eu-central-1. Default: none.
  env: {}
  # Without a URL: a ReadWriteMany volume, mounted at /srv/gristmill.
  volume:
    # Name of an existing claim. Default: none, the chart creates one.
    existingClaim: ""
    # Class that supports ReadWriteMany (k8s/README.md). Default: the cluster's default class, which often does not.
    storageClass: ""
    # Size. Default: 100Gi.
    size: 100Gi

# Further buckets that jobs may name by their URLs (docs/guides/stores.md). Each has a name of lower-case letters and digits, a `url`, the roles
# that may `read` and `write` it, and `existingSecret` and `env` like the store. Default: none.
attached: {}

# Secrets that jobs may name (docs/guides/secrets.md), by the names of their environment variables. Each has the `existingSecret` and
# the `key` with its value, and the `roles` that may use it besides administrators. Default: none.
secrets: {}

tls:
  # false: connections are not encrypted, and nodes authenticate with nodeSecret. Only for networks that encrypt all traffic. Default: true.
  enabled: true
  # Further host names and IP addresses for the masters' certificate, such as those of a LoadBalancer. The init job adds them only to a
  # new certificate (k8s/operations.md). Default: none.
  extraNames: []
  # Secrets with ca.crt, tls.crt and tls.key, such as those of cert-manager (docs/guides/tls.md).
  existingSecret:
    # Certificate with the URI gristmill://master and the names of masters and of the Service. Default: the init job creates it.
    master: ""
    # Certificate with the URI gristmill://worker and the names of workers. Default: the init job creates it.
    worker: ""
  # Without TLS: a Secret with the key `secret`, of 16 to 4096 bytes. Default: none.
  nodeSecret: ""

admin:
  # A Secret with the key `password`, for the first administrator, `admin`. Default: the init job creates it.
  existingSecret: ""

init:
  # Resources of the job that creates Secrets, and of the pods of `helm test`.
  resources:
    requests: {cpu: 50m, memory: 64Mi, ephemeral-storage: 16Mi}
    limits: {memory: 128Mi, ephemeral-storage: 64Mi}

operator:
  # Whether the leading master runs MapReduceJob objects. Default: true.
  enabled: true

serviceAccountTokens:
  # Whether users can log in with the token of a service account that they are bound to. Binds masters to system:auth-delegator in the
  # whole cluster. Default: false.
  enabled: false
  # Required audience of these tokens. Default: gristmill.
  audience: gristmill

rbac:
  # Whether to create the Role and its bindings. Default: true.
  create: true

serviceAccounts:
  masters:
    # Name of an existing account. Default: none, the chart creates NAME-master.
    name: ""
    # Annotations, such as eks.amazonaws.com/role-arn for a store in a bucket. Default: none.
    annotations: {}
  workers:
    # Name of an existing account. Default: none, the chart creates NAME-worker.
    name: ""
    # Annotations, as for masters. Default: none.
    annotations: {}

service:
  # ClusterIP, NodePort or LoadBalancer. Default: ClusterIP.
  type: ClusterIP
  # Port of the Service for clients. Default: 7070.
  port: 7070
  # Annotations of the Service. Default: none.
  annotations: {}

ingress:
  # Whether to create an Ingress. Default: false.
  enabled: false
  # Ingress class. Default: the cluster's default class.
  className: ""
  # Annotations. The controller must use gRPC over TLS to the masters, for example with
  # nginx.ingress.kubernetes.io/backend-protocol: GRPCS. Default: none.
  annotations: {}
  # Host names. Default: none.
  hosts: []
  # Certificates, each as {secretName: NAME, hosts: [HOST]}. Default: none.
  tls: []

networkPolicy:
  # Whether to create NetworkPolicies. They take effect only if the cluster's network plugin enforces them. Default: true.
  enabled: true
  # Clients that may connect to masters, as peers of a NetworkPolicy. Default: all pods of the namespace.
  clients:
    - podSelector: {}
  # Peers that may read metrics. Default: all pods of the namespace monitoring.
  monitoring:
    - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}
  # Peers that serve DNS, on port 53 or 5353. Default: anywhere, because a DNS cache may run on the node itself.
  dns: []
  apiServer:
    # Peers: an ipBlock with the API server's address, because selectors do not match it. Default: anywhere.
    to: []
    # Ports of the API server, and of the endpoints behind its Service. Default: 443, 6443, 8443 (minikube) and 16443 (MicroK8s).
    ports: [443, 6443, 8443, 16443]
  # Only with store.url or attached buckets.
  store:
    # Peers that serve the bucket. Default: anywhere.
    to: []
    # Ports besides that of an endpoint in `env`. Add 80 if credentials come from the cloud machine's metadata service. Default: 443.
    ports: [443]
  # Additional egress rules for masters. Default: none.
  mastersEgress: []
  # Additional egress rules for workers, for users' programs that need the network. Default: none.
  workersEgress: []

metrics:
  # Whether masters and workers serve metrics on port 7072, without encryption or login. networkPolicy.monitoring limits who may
  # connect. Default: true.
  enabled: true

serviceMonitor:
  # Whether to create a ServiceMonitor for the Prometheus operator. Default: false.
  enabled: false
  # Time between two scrapes. Default: 30s.
  interval: 30s
  # Labels that Prometheus selects on. Default: none.
  labels: {}

prometheusRule:
  # Whether to create a PrometheusRule with the alerts of alerts.yaml. Default: false.
  enabled: false
  # Labels that Prometheus selects on. Default: none.
  labels: {}

dashboard:
  # Whether to create a ConfigMap with dashboard.json, for Grafana's sidecar. Default: false.
  enabled: false
  # Labels that the sidecar selects on. Default: grafana_dashboard.
  labels: {grafana_dashboard: "1"}

tests:
  # A Secret whose key `token` has a token from `gristmill token create`. `helm test` runs a job with it. Default: none, only the doctor
  # runs.
  tokenSecret: ""
  # Folder in the store that the token's user can write. Default: shared/helm-test.
  prefix: shared/helm-test
