{{- if and .Values.tests.tokenSecret (not .Values.plain) }}
{{- $name := include "gristmill.name" . -}}
{{- $words := printf "%s/words.txt" .Values.tests.prefix -}}
# `helm test`: runs a small job with the token in tests.tokenSecret.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-test
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "gristmill.labels" (list . "test") | nindent 4 }}
data:
  words.txt: |
    to be or not to be
---
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}-test-job
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "gristmill.labels" (list . "test") | nindent 4 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  restartPolicy: Never
  activeDeadlineSeconds: 900
  automountServiceAccountToken: false
  enableServiceLinks: false
  {{- with .Values.imagePullSecrets }}
  imagePullSecrets:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  securityContext:
    {{- include "gristmill.podSecurity" . | nindent 4 }}
  {{- range $key := list "initContainers" "containers" }}
  {{ $key }}:
    {{- $steps := dict "status" (list "cluster" "status") "put" (list "data" "put" "--overwrite" "/test/words.txt" $words) }}
    {{- range $step := ternary (list "status" "put") (list "submit") (eq $key "initContainers") }}
    - name: {{ $step }}
      image: {{ include "gristmill.image" (list $ nil) }}
      imagePullPolicy: {{ $.Values.image.pullPolicy }}
      args:
        {{- index $steps $step | default (list "submit" "wordcount" $words "--overwrite" "-o" (printf "%s/counts" $.Values.tests.prefix)) | toYaml | nindent 8 }}
        {{- if $.Values.tls.enabled }}
        - --at=https://{{ $name }}.{{ $.Release.Namespace }}.svc:{{ $.Values.service.port }}
        - --tls-ca=/etc/gristmill/tls/ca.crt
        {{- else }}
        - --at={{ $name }}.{{ $.Release.Namespace }}.svc:{{ $.Values.service.port }}
        - --insecure
        {{- end }}
      env:
        - name: GRISTMILL_TOKEN
          valueFrom: {secretKeyRef: {name: {{ $.Values.tests.tokenSecret }}, key: token}}
      resources:
        {{- toYaml $.Values.init.resources | nindent 8 }}
      securityContext:
        {{- include "gristmill.containerSecurity" $ | nindent 8 }}
      volumeMounts:
        - {name: tmp, mountPath: /tmp}
        - {name: test, mountPath: /test, readOnly: true}
        {{- if $.Values.tls.enabled }}
        - {name: tls, mountPath: /etc/gristmill/tls, readOnly: true}
        {{- end }}
    {{- end }}
  {{- end }}
  volumes:
    - name: tmp
      emptyDir: {sizeLimit: 16Mi}
    - name: test
      configMap: {name: {{ $name }}-test}
    {{- if .Values.tls.enabled }}
    - name: tls
      secret:
        secretName: {{ include "gristmill.masterTls" . }}
        items: [{key: ca.crt, path: ca.crt}]
        defaultMode: 288
    {{- end }}
{{- end }}
