{{/*
The pool files: each has a pool's limits and the template of its pods. Missing values come from poolDefaults. The master that creates
a pod adds its host name, its labels and the environment variables that name it.
*/}}
{{- define "gristmill.pools" -}}
{{- $root := . -}}
{{- range $pool, $own := .Values.pools }}
{{- $of := mustMergeOverwrite (deepCopy $root.Values.poolDefaults) ($own | default dict) }}
{{- if gt (int $of.min) (int $of.max) }}
{{- fail (printf "pools.%s: min %d is larger than max %d" $pool (int $of.min) (int $of.max)) }}
{{- end }}
{{- /* As in a pod, a limit without requests is the request too. */}}
{{- $resources := dig "resources" dict ($own | default dict) }}
{{- if not $resources.requests }}
{{- range $name, $limit := $resources.limits }}
{{- $_ := set $of.resources.requests $name $limit }}
{{- end }}
{{- end }}
{{- with $of.resources.limits.memory }}
{{- if gt (include "gristmill.sizeBytes" $of.memory | int64) (include "gristmill.quantityBytes" . | int64) }}
{{- fail (printf "pools.%s: memory %s is above the container's limit of %v; lower it, or raise resources.limits.memory" $pool $of.memory .) }}
{{- end }}
{{- end }}
{{ $pool }}.yaml: |
  min: {{ $of.min }}
  max: {{ $of.max }}
  idle: {{ $of.idle }}
  pending: {{ $of.pending }}
  startWithin: {{ $of.startWithin }}
  capabilities: {{ $of.capabilities | toJson }}
  {{- range $key := list "reserved" "priority" }}
  {{- with index $of $key }}
  {{ $key }}: {{ . }}
  {{- end }}
  {{- end }}
  template:
    {{- include "gristmill.workerPod" (list $root $of) | nindent 4 }}
{{- end }}
{{- end -}}

{{/* The bytes of a Kubernetes quantity, in which G is 1000^3 and Gi is 1024^3. */}}
{{- define "gristmill.quantityBytes" -}}
{{- $text := kindIs "string" . | ternary (toString .) (int64 . | toString) -}}
{{- $unit := regexFind "[a-zA-Z]*$" $text -}}
{{- $factors := dict "" 1 "m" 1e-3 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 "Pi" 1125899906842624 -}}
{{- mulf (trimSuffix $unit $text) (get $factors $unit) | int64 -}}
{{- end -}}

{{/* The bytes of a size in gristmill's flags, in which only GB is 1000^3. */}}
{{- define "gristmill.sizeBytes" -}}
{{- $letters := regexFind "[a-zA-Z]*$" . -}}
{{- $units := dict "kb" "k" "mb" "M" "gb" "G" "tb" "T" "k" "Ki" "m" "Mi" "g" "Gi" "t" "Ti" -}}
{{- include "gristmill.quantityBytes" (print (trimSuffix $letters .) (lower $letters | trimSuffix "ib" | get $units)) -}}
{{- end -}}

{{- define "gristmill.workerPod" -}}
{{- $root := index . 0 -}}
{{- $of := index . 1 -}}
{{- $name := include "gristmill.name" $root -}}
{{- $runsPrograms := ne $of.processes "never" -}}
{{- $hasSecrets := and $runsPrograms $root.Values.secrets -}}
{{- $hasDevices := and $runsPrograms $of.devices -}}
metadata:
  labels: {{ $of.podLabels | toJson }}
  annotations: {{ $of.podAnnotations | toJson }}
spec:
  restartPolicy: Never
  subdomain: {{ $name }}-workers
  serviceAccountName: {{ include "gristmill.workerAccount" $root }}
  automountServiceAccountToken: false
  enableServiceLinks: false
  terminationGracePeriodSeconds: {{ $of.terminationGracePeriodSeconds }}
  {{- with $root.Values.imagePullSecrets }}
  imagePullSecrets:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- range $key := list "priorityClassName" "runtimeClassName" }}
  {{- with index $of $key }}
  {{ $key }}: {{ . }}
  {{- end }}
  {{- end }}
  {{- range $key := list "nodeSelector" "tolerations" "affinity" "topologySpreadConstraints" }}
  {{- with index $of $key }}
  {{ $key }}:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- end }}
  securityContext:
    {{- include "gristmill.podSecurity" $root | nindent 4 }}
  containers:
    - name: worker
      image: {{ include "gristmill.image" (list $root $of.image) }}
      imagePullPolicy: {{ $root.Values.image.pullPolicy }}
      args:
        - worker
        - --data=/var/lib/gristmill
        - --store={{ include "gristmill.store" $root }}
        {{- with include "gristmill.attachFlags" $root | trim }}
        {{- . | nindent 8 }}
        {{- end }}
        {{- /* The first address never changes. DNS may give old addresses for the second, but also masters that are not ready. */}}
        - --masters={{ $name }}.$(POD_NAMESPACE).svc:{{ $root.Values.service.port }},{{ $name }}-masters.$(POD_NAMESPACE).svc:7070
        - --listen=0.0.0.0:7071
        - --advertise=$(POD_NAME).{{ $name }}-workers.$(POD_NAMESPACE).svc:7071
        {{- with include "gristmill.metricsFlag" $root }}
        {{- . | nindent 8 }}
        {{- end }}
        - --name=$(POD_NAME)
        - --pod-uid=$(POD_UID)
        - --slots={{ $of.slots }}
        - --memory={{ $of.memory }}
        {{- if or $root.Values.store.url $root.Values.attached }}
        - --input-cache={{ $of.inputCache }}
        {{- end }}
        {{- if $runsPrograms }}
        - --processes={{ $of.processes }}
        - --sandbox={{ $of.sandbox }}
        - --code-scratch={{ $of.codeScratch }}
        {{- range $of.devices }}
        - {{ printf "--sandbox-device=%s" . | quote }}
        {{- end }}
        {{- range $of.volumeMounts }}
        - {{ printf "--sandbox-read=%s" .mountPath | quote }}
        {{- end }}
        {{- range $variable, $_ := $root.Values.secrets }}
        - "--secret={{ $variable }},file=/etc/gristmill/secrets/{{ $variable }}"
        {{- end }}
        {{- end }}
        {{- include "gristmill.tlsFlags" $root | trim | nindent 8 }}
        {{- with $of.extraArgs }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      env:
        # Programs expect a writable home. The cache of compiled WebAssembly, up to 512MiB, is on the scratch volume.
        - {name: HOME, value: /tmp}
        - {name: XDG_CACHE_HOME, value: /var/lib/gristmill/cache}
        # Nine tenths of the volume, so that a task fails before the pod is evicted.
        - {name: GRISTMILL_SCRATCH, value: "{{ div (mul (include "gristmill.quantityBytes" $of.scratch.size | int64) 9) 10 }}"}
        {{- with include "gristmill.storeEnv" $root }}
        {{- . | nindent 8 }}
        {{- end }}
        {{- with $of.env }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with include "gristmill.storeEnvFrom" $root }}
      {{- . | nindent 6 }}
      {{- end }}
      ports:
        - {name: gristmill, containerPort: 7071, protocol: TCP}
        {{- with include "gristmill.metricsPort" $root }}
        {{- . | nindent 8 }}
        {{- end }}
      resources:
        {{- toYaml $of.resources | nindent 8 }}
      securityContext:
        {{- include "gristmill.containerSecurity" $root | nindent 8 }}
      volumeMounts:
        - {name: scratch, mountPath: /var/lib/gristmill}
        {{- include "gristmill.mounts" $root | nindent 8 }}
        {{- if $hasSecrets }}
        - {name: secrets, mountPath: /etc/gristmill/secrets, readOnly: true}
        {{- end }}
        {{- if $hasDevices }}
        - {name: shm, mountPath: /dev/shm}
        {{- end }}
        {{- with $of.volumeMounts }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumes:
    {{- if $hasSecrets }}
    - name: secrets
      projected:
        defaultMode: 288
        sources:
          {{- range $variable, $secret := $root.Values.secrets }}
          - secret: {name: {{ $secret.existingSecret | quote }}, items: [{key: {{ $secret.key | quote }}, path: {{ $variable | quote }}}]}
          {{- end }}
    {{- end }}
    {{- if $hasDevices }}
    - name: shm
      emptyDir: {medium: Memory, sizeLimit: {{ $of.sharedMemory | default "1Gi" }}}
    {{- end }}
    {{- with $of.volumes }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
    - name: tmp
      emptyDir: {sizeLimit: {{ $of.tmpSize }}}
    - name: scratch
      {{- if $of.scratch.storageClass }}
      ephemeral:
        volumeClaimTemplate:
          spec:
            accessModes: [ReadWriteOnce]
            storageClassName: {{ $of.scratch.storageClass }}
            resources: {requests: {storage: {{ $of.scratch.size }}}}
      {{- else }}
      emptyDir: {sizeLimit: {{ $of.scratch.size }}}
      {{- end }}
    {{- include "gristmill.volumes" (list $root (include "gristmill.workerTls" $root)) | trim | nindent 4 }}
{{- end -}}
