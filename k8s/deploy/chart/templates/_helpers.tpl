{{/*
Name of all objects: fullnameOverride or the release's name. Worker pods are called NAME-POOL-GENERATION-INDEX, with at most 63
characters. Longer names are rejected and not truncated, because two releases with the same truncated name would share pods.
*/}}
{{- define "gristmill.name" -}}
{{- $name := .Values.fullnameOverride | default .Release.Name -}}
{{- if gt (len $name) 24 -}}
{{- fail (printf "the name %q has %d characters, more than 24; set fullnameOverride" $name (len $name)) -}}
{{- end -}}
{{- if not (regexMatch "^[a-z]([-a-z0-9]*[a-z0-9])?$" $name) -}}
{{- fail (printf "the name %q is not valid for a Service: use lower-case letters, digits and dashes, with a letter first; set fullnameOverride" $name) -}}
{{- end -}}
{{- $name -}}
{{- end -}}

{{/* Labels that select the pods of one component. Masters set the same labels on worker pods. Call with (list . COMPONENT). */}}
{{- define "gristmill.selector" -}}
app.kubernetes.io/name: gristmill
app.kubernetes.io/instance: {{ include "gristmill.name" (index . 0) }}
app.kubernetes.io/component: {{ index . 1 }}
{{- end -}}

{{/* Labels of an object. `plain` omits those that only Helm uses. Call with (list . COMPONENT). */}}
{{- define "gristmill.labels" -}}
{{- $root := index . 0 -}}
{{ include "gristmill.selector" . }}
app.kubernetes.io/part-of: gristmill
app.kubernetes.io/version: {{ $root.Chart.AppVersion | quote }}
{{- if not $root.Values.plain }}
app.kubernetes.io/managed-by: {{ $root.Release.Service }}
helm.sh/chart: {{ printf "%s-%s" $root.Chart.Name $root.Chart.Version }}
{{- end }}
{{- end -}}

{{/* Annotations of a hook that runs before an install or upgrade. Call with (list . WEIGHT). */}}
{{- define "gristmill.hook" -}}
{{- if not (index . 0).Values.plain }}
annotations:
  helm.sh/hook: pre-install,pre-upgrade
  helm.sh/hook-weight: {{ index . 1 | quote }}
  helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end }}
{{- end -}}

{{/* An image with its tag or digest. Call with (list . IMAGE). Fields that IMAGE lacks come from `image`. */}}
{{- define "gristmill.image" -}}
{{- $root := index . 0 -}}
{{- $own := index . 1 | default dict -}}
{{- $all := $root.Values.image -}}
{{- $repository := $own.repository | default $all.repository -}}
{{- if $own.digest -}}
{{- printf "%s@%s" $repository $own.digest -}}
{{- else if $own.tag -}}
{{- printf "%s:%s" $repository $own.tag -}}
{{- else if and $all.digest (eq $repository $all.repository) -}}
{{- printf "%s@%s" $repository $all.digest -}}
{{- else -}}
{{- printf "%s:%s" $repository ($all.tag | default $root.Chart.AppVersion) -}}
{{- end -}}
{{- end -}}

{{/* Pod settings that Pod Security `restricted` requires, and one user for all files. */}}
{{- define "gristmill.podSecurity" -}}
runAsNonRoot: true
{{- with .Values.user.uid }}
runAsUser: {{ . }}
{{- end }}
{{- with .Values.user.gid }}
runAsGroup: {{ . }}
fsGroup: {{ . }}
fsGroupChangePolicy: OnRootMismatch
{{- end }}
seccompProfile:
  type: RuntimeDefault
{{- end -}}

{{/* Container settings that Pod Security `restricted` requires. */}}
{{- define "gristmill.containerSecurity" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities:
  drop: [ALL]
{{- end -}}

{{/* Whether masters call the API server: for pools, the operator or service accounts' tokens. */}}
{{- define "gristmill.speaksToApi" -}}
{{- if or .Values.pools .Values.operator.enabled .Values.serviceAccountTokens.enabled -}}true{{- end -}}
{{- end -}}

{{- define "gristmill.masterAccount" -}}{{ .Values.serviceAccounts.masters.name | default (printf "%s-master" (include "gristmill.name" .)) }}{{- end -}}
{{- define "gristmill.workerAccount" -}}{{ .Values.serviceAccounts.workers.name | default (printf "%s-worker" (include "gristmill.name" .)) }}{{- end -}}

{{/* Names of the Secrets: the user's own or those of the init job. */}}
{{- define "gristmill.masterTls" -}}{{ .Values.tls.existingSecret.master | default (printf "%s-master-tls" (include "gristmill.name" .)) }}{{- end -}}
{{- define "gristmill.workerTls" -}}{{ .Values.tls.existingSecret.worker | default (printf "%s-worker-tls" (include "gristmill.name" .)) }}{{- end -}}
{{- define "gristmill.admin" -}}{{ .Values.admin.existingSecret | default (printf "%s-admin" (include "gristmill.name" .)) }}{{- end -}}

{{/* Whether the init job must create any Secret. */}}
{{- define "gristmill.makesSecrets" -}}
{{- $tls := .Values.tls -}}
{{- if and $tls.enabled (ne (empty $tls.existingSecret.master) (empty $tls.existingSecret.worker)) -}}
{{- fail "tls.existingSecret: set both master and worker, or neither: certificates of two authorities do not trust each other" -}}
{{- end -}}
{{- if or (not .Values.admin.existingSecret) (and $tls.enabled (not (and $tls.existingSecret.master $tls.existingSecret.worker))) -}}true{{- end -}}
{{- end -}}

{{/* Value of --store. */}}
{{- define "gristmill.store" -}}{{ .Values.store.url | default "/srv/gristmill" }}{{- end -}}
{{- define "gristmill.storeClaim" -}}{{ .Values.store.volume.existingClaim | default (printf "%s-store" (include "gristmill.name" .)) }}{{- end -}}

{{- define "gristmill.tlsFlags" -}}
{{- if .Values.tls.enabled }}
- --tls-ca=/etc/gristmill/tls/ca.crt
- --tls-cert=/etc/gristmill/tls/tls.crt
- --tls-key=/etc/gristmill/tls/tls.key
{{- else }}
- --insecure
- --node-secret=/etc/gristmill/node/secret
{{- end }}
{{- end -}}

{{/* Metrics have a separate port, because they are unencrypted. The network policy restricts it to monitoring. */}}
{{- define "gristmill.metricsFlag" -}}
{{- if .Values.metrics.enabled }}- --metrics=0.0.0.0:7072{{ end -}}
{{- end -}}

{{- define "gristmill.metricsPort" -}}
{{- if .Values.metrics.enabled }}- {name: metrics, containerPort: 7072, protocol: TCP}{{ end -}}
{{- end -}}

{{/* Environment variables of the store's client, in masters and workers. */}}
{{- define "gristmill.storeEnv" -}}
{{- $env := list -}}
{{- range $name, $value := ternary .Values.store.env dict (ne .Values.store.url "") -}}
{{- $env = append $env (dict "name" $name "value" ($value | toString)) -}}
{{- end -}}
{{- range $bucket, $of := .Values.attached }}
{{- range $name, $value := $of.env -}}
{{- $env = append $env (dict "name" (print (include "gristmill.envPrefix" $bucket) $name) "value" ($value | toString)) -}}
{{- end -}}
{{- end -}}
{{- if $env }}{{ toYaml $env }}{{ end -}}
{{- end -}}

{{- define "gristmill.storeEnvFrom" -}}
{{- $from := list -}}
{{- if and .Values.store.url .Values.store.existingSecret -}}
{{- $from = append $from (dict "secretRef" (dict "name" .Values.store.existingSecret)) -}}
{{- end -}}
{{- range $bucket, $of := .Values.attached -}}
{{- with $of.existingSecret -}}
{{- $from = append $from (dict "prefix" (include "gristmill.envPrefix" $bucket) "secretRef" (dict "name" .)) -}}
{{- end -}}
{{- end -}}
{{- with $from -}}
envFrom:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{/* What the variables of an attached bucket begin with. Names have no underscores, so no prefix begins with another. */}}
{{- define "gristmill.envPrefix" -}}ATTACHED_{{ upper . }}_{{- end -}}

{{- define "gristmill.attachFlags" -}}
{{- range $bucket, $of := .Values.attached }}
- "--attach={{ $of.url }}{{ range $of.read }},read={{ . }}{{ end }}{{ range $of.write }},write={{ . }}{{ end }},env={{ include "gristmill.envPrefix" $bucket }}"
{{- end }}
{{- end -}}

{{/*
Volumes of both masters and workers. Call with (list . SECRET-OF-TLS). Mode 288 is 0440 in decimal, because YAML 1.1 and 1.2 read
0440 differently.
*/}}
{{- define "gristmill.volumes" -}}
{{- $root := index . 0 -}}
{{- if $root.Values.tls.enabled }}
- name: tls
  secret:
    secretName: {{ index . 1 }}
    # Never mount the authority's key, even if the Secret contains it.
    items:
      - {key: ca.crt, path: ca.crt}
      - {key: tls.crt, path: tls.crt}
      - {key: tls.key, path: tls.key}
    defaultMode: 288
{{- else }}
- name: node
  secret:
    secretName: {{ required "without TLS nodes know each other by a secret: set tls.nodeSecret to the name of a Secret with the key secret" $root.Values.tls.nodeSecret }}
    items: [{key: secret, path: secret}]
    defaultMode: 288
{{- end }}
{{- if not $root.Values.store.url }}
- name: store
  persistentVolumeClaim:
    claimName: {{ include "gristmill.storeClaim" $root }}
{{- end }}
{{- end -}}

{{- define "gristmill.mounts" -}}
- {name: tmp, mountPath: /tmp}
{{- if .Values.tls.enabled }}
- {name: tls, mountPath: /etc/gristmill/tls, readOnly: true}
{{- else }}
- {name: node, mountPath: /etc/gristmill/node, readOnly: true}
{{- end }}
{{- if not .Values.store.url }}
- {name: store, mountPath: /srv/gristmill}
{{- end }}
{{- end -}}

{{/* API token for pods whose ServiceAccount mounts none automatically. */}}
{{- define "gristmill.tokenVolume" -}}
- name: kubernetes
  projected:
    defaultMode: 288
    sources:
      - serviceAccountToken:
          path: token
          expirationSeconds: 3607
      - configMap:
          name: kube-root-ca.crt
          items: [{key: ca.crt, path: ca.crt}]
      - downwardAPI:
          items:
            - path: namespace
              fieldRef: {fieldPath: metadata.namespace}
{{- end -}}

{{- define "gristmill.tokenMount" -}}
- {name: kubernetes, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
{{- end -}}

{{/* Environment variables from the downward API. Masters add them to worker pods themselves. */}}
{{- define "gristmill.downward" -}}
- name: POD_NAME
  valueFrom: {fieldRef: {fieldPath: metadata.name}}
- name: POD_NAMESPACE
  valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
- name: POD_UID
  valueFrom: {fieldRef: {fieldPath: metadata.uid}}
- name: POD_IP
  valueFrom: {fieldRef: {fieldPath: status.podIP}}
{{- end -}}
