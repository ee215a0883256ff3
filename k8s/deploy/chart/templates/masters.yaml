{{- $name := include "gristmill.name" . -}}
{{- $port := 7070 -}}
{{- $peers := list -}}
{{- range $i := until (int .Values.masters.replicas) -}}
{{- $peers = append $peers (printf "%s-%d.%s-masters.%s.svc:%d" $name $i $name $.Release.Namespace $port) -}}
{{- end -}}
# Only a master that starts without data needs this list. In the pods' template, a new number of masters would restart them all.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-masters
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "gristmill.labels" (list . "master") | nindent 4 }}
data:
  peers: {{ join "," $peers }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "gristmill.labels" (list . "master") | nindent 4 }}
spec:
  serviceName: {{ $name }}-masters
  replicas: {{ .Values.masters.replicas }}
  # Masters that form a new cluster wait for each other, so an ordered start would never finish.
  podManagementPolicy: Parallel
  # Time for Services to learn of a restarted master, before the next one stops.
  minReadySeconds: 2
  updateStrategy:
    type: RollingUpdate
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  selector:
    matchLabels:
      {{- include "gristmill.selector" (list . "master") | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "gristmill.selector" (list . "master") | nindent 8 }}
        {{- with .Values.masters.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        kubectl.kubernetes.io/default-container: master
        {{- with .Values.masters.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      serviceAccountName: {{ include "gristmill.masterAccount" . }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ .Values.masters.terminationGracePeriodSeconds }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.masters.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      securityContext:
        {{- include "gristmill.podSecurity" . | nindent 8 }}
      affinity:
        {{- if .Values.masters.affinity }}
        {{- toYaml .Values.masters.affinity | nindent 8 }}
        {{- else }}
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "gristmill.selector" (list . "master") | nindent 20 }}
        {{- end }}
      topologySpreadConstraints:
        {{- if .Values.masters.topologySpreadConstraints }}
        {{- toYaml .Values.masters.topologySpreadConstraints | nindent 8 }}
        {{- else }}
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "gristmill.selector" (list . "master") | nindent 14 }}
        {{- end }}
      {{- with .Values.masters.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.masters.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: master
          image: {{ include "gristmill.image" (list . nil) }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - master
            - --data=/var/lib/gristmill
            - --store={{ include "gristmill.store" . }}
            {{- with include "gristmill.attachFlags" . | trim }}
            {{- . | nindent 12 }}
            {{- end }}
            {{- range $variable, $secret := .Values.secrets }}
            - "--secret={{ $variable }}{{ range $secret.roles }},role={{ . }}{{ end }}"
            {{- end }}
            - --listen=0.0.0.0:{{ $port }}
            - --advertise=$(POD_NAME).{{ $name }}-masters.$(POD_NAMESPACE).svc:{{ $port }}
            {{- with include "gristmill.metricsFlag" . }}
            {{- . | nindent 12 }}
            {{- end }}
            - --peers=$(PEERS)
            - --cluster-token={{ .Values.masters.clusterToken | default (printf "$(POD_NAMESPACE)/%s" $name) }}
            {{- include "gristmill.tlsFlags" . | trim | nindent 12 }}
            - --admin-password-file=/etc/gristmill/admin/password
            {{- range $flag, $value := dict "election-timeout" "electionTimeout" "heartbeat" "heartbeat" "retention" "retention" "worker-timeout" "workerTimeout" }}
            {{- with index $.Values.masters $value }}
            - --{{ $flag }}={{ . }}
            {{- end }}
            {{- end }}
            {{- if .Values.pools }}
            - --pools=/etc/gristmill/pools
            - --pool-prefix={{ $name }}
            - --pool-owner=StatefulSet/{{ $name }}
            {{- end }}
            {{- if .Values.operator.enabled }}
            - --operator
            {{- end }}
            {{- if .Values.serviceAccountTokens.enabled }}
            - --kubernetes-tokens
            - --kubernetes-audience={{ .Values.serviceAccountTokens.audience }}
            {{- end }}
            {{- with .Values.masters.extraArgs }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          env:
            {{- include "gristmill.downward" . | nindent 12 }}
            - name: PEERS
              valueFrom: {configMapKeyRef: {name: {{ $name }}-masters, key: peers}}
            {{- with include "gristmill.storeEnv" . }}
            {{- . | nindent 12 }}
            {{- end }}
            {{- with .Values.masters.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with include "gristmill.storeEnvFrom" . }}
          {{- . | nindent 10 }}
          {{- end }}
          ports:
            - {name: gristmill, containerPort: {{ $port }}, protocol: TCP}
            {{- with include "gristmill.metricsPort" . }}
            {{- . | nindent 12 }}
            {{- end }}
          # Up to ten minutes, because masters of a new cluster wait until the last one has pulled its image.
          startupProbe:
            httpGet: {path: /healthz, port: gristmill, scheme: {{ ternary "HTTPS" "HTTP" .Values.tls.enabled }}}
            periodSeconds: 1
            timeoutSeconds: 3
            failureThreshold: 600
          # A master without a quorum counts as alive, because a restart would not restore the quorum.
          livenessProbe:
            httpGet: {path: /healthz, port: gristmill, scheme: {{ ternary "HTTPS" "HTTP" .Values.tls.enabled }}}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: gristmill, scheme: {{ ternary "HTTPS" "HTTP" .Values.tls.enabled }}}
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: 5
          {{- with min 2 (div .Values.masters.terminationGracePeriodSeconds 2) }}
          # Services send new connections to a pod for a moment after its deletion has begun.
          lifecycle:
            preStop: {sleep: {seconds: {{ . }}}}
          {{- end }}
          resources:
            {{- toYaml .Values.masters.resources | nindent 12 }}
          securityContext:
            {{- include "gristmill.containerSecurity" . | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/gristmill}
            - {name: admin, mountPath: /etc/gristmill/admin, readOnly: true}
            {{- if .Values.pools }}
            - {name: pools, mountPath: /etc/gristmill/pools, readOnly: true}
            {{- end }}
            {{- include "gristmill.mounts" . | nindent 12 }}
            {{- if include "gristmill.speaksToApi" . }}
            {{- include "gristmill.tokenMount" . | nindent 12 }}
            {{- end }}
      volumes:
        - name: tmp
          emptyDir: {sizeLimit: {{ .Values.masters.tmpSize }}}
        - name: admin
          secret:
            secretName: {{ include "gristmill.admin" . }}
            items: [{key: password, path: password}]
            defaultMode: 288
        {{- if .Values.pools }}
        - name: pools
          configMap:
            name: {{ $name }}-pools
        {{- end }}
        {{- include "gristmill.volumes" (list . (include "gristmill.masterTls" .)) | trim | nindent 8 }}
        {{- if include "gristmill.speaksToApi" . }}
        {{- include "gristmill.tokenVolume" . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
        labels:
          {{- include "gristmill.selector" (list . "master") | nindent 10 }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.masters.volume.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.masters.volume.size }}
