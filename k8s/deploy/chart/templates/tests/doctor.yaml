{{- define "gristmill.doctorMetadata" -}}
name: {{ include "gristmill.name" . }}-test-doctor
namespace: {{ .Release.Namespace }}
labels:
  {{- include "gristmill.labels" (list . "test") | nindent 2 }}
{{- end }}
{{- if not .Values.plain }}
{{- $name := include "gristmill.name" . }}
{{- $secrets := ternary (list (include "gristmill.masterTls" .) (include "gristmill.workerTls" .) | uniq) list .Values.tls.enabled }}
{{- if .Values.rbac.create }}
# The doctor's account changes nothing, and reads no Secret. It is no hook: `helm test --logs` takes every hook for a pod.
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "gristmill.doctorMetadata" . | nindent 2 }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "gristmill.doctorMetadata" . | nindent 2 }}
rules:
  - {apiGroups: [""], resources: [namespaces, services], verbs: [get]}
  - {apiGroups: [""], resources: [persistentvolumeclaims, pods, resourcequotas], verbs: [list]}
  - {apiGroups: [apps], resources: [statefulsets], verbs: [get]}
  - {apiGroups: [authorization.k8s.io], resources: [localsubjectaccessreviews], verbs: [create]}
  - {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list]}
  - {apiGroups: [gristmill.dev], resources: [mapreducejobs], verbs: [list]}
  - {apiGroups: [networking.k8s.io], resources: [networkpolicies], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "gristmill.doctorMetadata" . | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-test-doctor}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}-test-doctor, namespace: {{ .Release.Namespace }}}
---
{{- end }}
# `helm test`: runs the doctor. A pod that fails is kept, for its log.
apiVersion: v1
kind: Pod
metadata:
  {{- include "gristmill.doctorMetadata" . | nindent 2 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  restartPolicy: Never
  serviceAccountName: {{ ternary (printf "%s-test-doctor" $name) (include "gristmill.masterAccount" .) .Values.rbac.create }}
  automountServiceAccountToken: false
  enableServiceLinks: false
  {{- with .Values.imagePullSecrets }}
  imagePullSecrets:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  securityContext:
    {{- include "gristmill.podSecurity" . | nindent 4 }}
  containers:
    - name: doctor
      image: {{ include "gristmill.image" (list . nil) }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      args: [k8s, doctor, --name={{ include "gristmill.name" . }}]
      env:
        {{- include "gristmill.downward" . | nindent 8 }}
      resources:
        {{- toYaml .Values.init.resources | nindent 8 }}
      securityContext:
        {{- include "gristmill.containerSecurity" . | nindent 8 }}
      volumeMounts:
        - {name: tmp, mountPath: /tmp}
        {{- range $number, $secret := $secrets }}
        - {name: certificates-{{ $number }}, mountPath: /etc/gristmill/certificates/{{ $secret }}, readOnly: true}
        {{- end }}
        {{- include "gristmill.tokenMount" . | nindent 8 }}
  volumes:
    - name: tmp
      emptyDir: {sizeLimit: 16Mi}
    {{- range $number, $secret := $secrets }}
    # Only the certificates, without their key. The doctor must also start if the Secret is missing.
    - name: certificates-{{ $number }}
      secret:
        secretName: {{ $secret }}
        optional: true
        items: [{key: ca.crt, path: ca.crt}, {key: tls.crt, path: tls.crt}]
        defaultMode: 288
    {{- end }}
    {{- include "gristmill.tokenVolume" . | nindent 4 }}
{{- end }}
