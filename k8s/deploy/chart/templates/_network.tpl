{{/* Egress of both masters and workers: to DNS, and to buckets. */}}
{{- define "gristmill.commonEgress" -}}
{{ include "gristmill.dnsEgress" . }}
{{- if or .Values.store.url .Values.attached }}
{{- $ports := list }}
{{- range .Values.networkPolicy.store.ports }}
{{- $ports = append $ports (int .) }}
{{- end }}
{{- range include "gristmill.storeEnv" . | fromYamlArray }}
{{- if regexMatch "ENDPOINT|EMULATOR_HOST" .name }}
{{- $ports = append $ports (include "gristmill.port" .value | int) }}
{{- end }}
{{- end }}
- ports:
    {{- range uniq $ports }}
    - {port: {{ . }}, protocol: TCP}
    {{- end }}
  {{- with .Values.networkPolicy.store.to }}
  to:
    {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}
{{- end -}}

{{/* The port of an address. */}}
{{- define "gristmill.port" -}}
{{- $host := regexReplaceAll "^[a-z]+://|/.*$" . "" -}}
{{- regexFind ":[0-9]+$" $host | trimPrefix ":" | default (hasPrefix "https://" . | ternary "443" "80") -}}
{{- end -}}

{{/* Egress to DNS. Policies apply to the port of the DNS pods, which can differ from the Service's port: on OpenShift it is 5353. */}}
{{- define "gristmill.dnsEgress" -}}
- ports:
    - {port: 53, protocol: UDP}
    - {port: 53, protocol: TCP}
    - {port: 5353, protocol: UDP}
    - {port: 5353, protocol: TCP}
  {{- with .Values.networkPolicy.dns }}
  to:
    {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end -}}

{{/* Egress to the API server. */}}
{{- define "gristmill.apiEgress" -}}
- ports:
    {{- range .Values.networkPolicy.apiServer.ports }}
    - {port: {{ . }}, protocol: TCP}
    {{- end }}
  {{- with .Values.networkPolicy.apiServer.to }}
  to:
    {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end -}}

{{/* Ingress from monitoring to the metrics port, which needs no login. */}}
{{- define "gristmill.metricsIngress" -}}
{{- if and .Values.metrics.enabled .Values.networkPolicy.monitoring -}}
- ports:
    - {port: 7072, protocol: TCP}
  from:
    {{- toYaml .Values.networkPolicy.monitoring | nindent 4 }}
{{- end -}}
{{- end -}}
