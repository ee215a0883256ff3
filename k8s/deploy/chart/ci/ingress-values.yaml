# An Ingress, the Prometheus operator, Grafana, and a job in `helm test`.
ingress:
  enabled: true
  className: nginx
  annotations:
    nginx.ingress.kubernetes.io/backend-protocol: GRPCS
  hosts: [gristmill.example.com]
  tls:
    - secretName: gristmill-example-com
      hosts: [gristmill.example.com]
networkPolicy:
  clients:
    - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: ingress-nginx}}
  dns:
    - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: kube-system}}
serviceMonitor:
  enabled: true
  labels: {release: prometheus}
prometheusRule:
  enabled: true
  labels: {release: prometheus}
dashboard:
  enabled: true
tls:
  extraNames: [gristmill.example.com, 192.0.2.7]
tests:
  tokenSecret: tester
