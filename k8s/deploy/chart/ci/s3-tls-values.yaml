# A bucket, and existing Secrets for certificates and password: no init job and no shared volume. Also a pool with GPUs.
store:
  url: s3://example-bucket/gristmill
  existingSecret: bucket
  env:
    AWS_REGION: eu-central-1
attached:
  lake: {url: "s3://lake", read: [user, reader], existingSecret: lake, env: {AWS_REGION: eu-west-1}}
  results: {url: "gs://results/team", write: [user]}
tls:
  existingSecret: {master: issued-master, worker: issued-worker}
admin:
  existingSecret: first-password
masters:
  replicas: 5
  retention: 30d
secrets:
  SERVICE_KEY: {existingSecret: service, key: api-key, roles: [user]}
pools:
  gpu:
    processes: network
    devices: ["/dev/nvidia*"]
    volumes: [{name: models, persistentVolumeClaim: {claimName: models, readOnly: true}}]
    volumeMounts: [{name: models, mountPath: /models, readOnly: true}]
networkPolicy:
  store:
    to: [{ipBlock: {cidr: 0.0.0.0/0, except: [169.254.0.0/16]}}]
  apiServer:
    to: [{ipBlock: {cidr: 10.0.0.1/32}}]
    ports: [6443]
