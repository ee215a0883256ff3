{{- $name := include "gristmill.name" . -}}
{{- if .Values.serviceMonitor.enabled }}
{{- if not .Values.metrics.enabled }}{{ fail "serviceMonitor.enabled needs metrics.enabled" }}{{ end }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "gristmill.labels" (list . "master") | nindent 4 }}
    {{- with .Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  # The headless Services, so that every master and worker is scraped.
  selector:
    matchLabels:
      app.kubernetes.io/name: gristmill
      app.kubernetes.io/instance: {{ $name }}
    matchExpressions:
      - {key: app.kubernetes.io/component, operator: In, values: [master, worker]}
  namespaceSelector:
    matchNames: [{{ .Release.Namespace }}]
  endpoints:
    - {port: metrics, path: /metrics, interval: {{ .Values.serviceMonitor.interval }}}
{{- end }}
{{- if .Values.prometheusRule.enabled }}
---
# The rules of alerts.yaml, which also works without the operator.
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "gristmill.labels" (list . "master") | nindent 4 }}
    {{- with .Values.prometheusRule.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- .Files.Get "alerts.yaml" | nindent 2 }}
{{- end }}
{{- if (.Values.dashboard).enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-dashboard
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "gristmill.labels" (list . "master") | nindent 4 }}
    {{- with .Values.dashboard.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
data:
  {{ $name }}.json: |
    {{- .Files.Get "dashboard.json" | trim | nindent 4 }}
{{- end }}
