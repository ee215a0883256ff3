{{- if include "gristmill.makesSecrets" . }}
{{- $name := include "gristmill.name" . -}}
# Creates missing Secrets: {{ $name }}-ca, {{ $name }}-master-tls, {{ $name }}-worker-tls and {{ $name }}-admin. Existing ones are not
# changed. Only this job has rights for Secrets: masters never read or write them through the API.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}-init
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "gristmill.labels" (list . "init") | nindent 4 }}
  {{- with include "gristmill.hook" (list . "-10") }}
  {{- . | trim | nindent 2 }}
  {{- end }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-init
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "gristmill.labels" (list . "init") | nindent 4 }}
  {{- with include "gristmill.hook" (list . "-10") }}
  {{- . | trim | nindent 2 }}
  {{- end }}
rules:
  # RBAC cannot restrict `create` by resourceNames.
  - apiGroups: [""]
    resources: [secrets]
    verbs: [create]
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [{{ $name }}-ca, {{ $name }}-master-tls, {{ $name }}-worker-tls, {{ $name }}-admin]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-init
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "gristmill.labels" (list . "init") | nindent 4 }}
  {{- with include "gristmill.hook" (list . "-5") }}
  {{- . | trim | nindent 2 }}
  {{- end }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name }}-init
subjects:
  - kind: ServiceAccount
    name: {{ $name }}-init
    namespace: {{ .Release.Namespace }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-init
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "gristmill.labels" (list . "init") | nindent 4 }}
  {{- with include "gristmill.hook" (list . "0") }}
  {{- . | trim | nindent 2 }}
  {{- end }}
spec:
  backoffLimit: 4
  activeDeadlineSeconds: 300
  # A Job cannot be changed. Without Helm, the next apply creates a new one after this one has expired.
  ttlSecondsAfterFinished: 600
  template:
    metadata:
      labels:
        {{- include "gristmill.selector" (list . "init") | nindent 8 }}
    spec:
      restartPolicy: Never
      serviceAccountName: {{ $name }}-init
      automountServiceAccountToken: false
      enableServiceLinks: false
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.masters.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.masters.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      securityContext:
        {{- include "gristmill.podSecurity" . | nindent 8 }}
      containers:
        - name: init
          image: {{ include "gristmill.image" (list . nil) }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - k8s
            - secrets
            - --name={{ $name }}
            - --namespace=$(POD_NAMESPACE)
            {{- range .Values.tls.extraNames }}
            - {{ printf "--extra-name=%s" . | quote }}
            {{- end }}
          env:
            {{- include "gristmill.downward" . | nindent 12 }}
          resources:
            {{- toYaml .Values.init.resources | nindent 12 }}
          securityContext:
            {{- include "gristmill.containerSecurity" . | nindent 12 }}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            {{- include "gristmill.tokenMount" . | nindent 12 }}
      volumes:
        - name: tmp
          emptyDir: {sizeLimit: 16Mi}
        {{- include "gristmill.tokenVolume" . | nindent 8 }}
{{- end }}
