# Limits that a user can reach within seconds. Both releases know these values.
image: {repository: registry.example.com/gristmill}
service: {type: NodePort}
networkPolicy: {enabled: false}
masters:
  resources:
    requests: {cpu: 100m, memory: 64Mi, ephemeral-storage: 16Mi}
poolDefaults:
  image: {repository: registry.example.com/gristmill-python}
  min: 1
  max: 3
  idle: 1m
  capabilities: [scripts, python]
  processes: isolated
  memory: 512MiB
  inputCache: 64MiB
  codeScratch: 256MiB
  scratch: {size: 512Mi}
  terminationGracePeriodSeconds: 30
  resources:
    requests: {cpu: 10m, memory: 64Mi, ephemeral-storage: 16Mi}
    limits: {memory: 2Gi, ephemeral-storage: 1Gi}
store:
  url: s3://soak
  existingSecret: bucket
  env: {AWS_ENDPOINT_URL: "http://10.200.0.1:9000", AWS_ALLOW_HTTP: "true", AWS_REGION: us-east-1}
