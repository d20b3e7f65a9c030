{{- define "elastickv.labels" -}}
app.kubernetes.io/name: elastickv
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "elastickv.container" -}}
image: {{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{- define "elastickv.manager" -}}
{{ include "elastickv.container" . }}
resources:
  requests: { cpu: 10m, memory: 32Mi }
env:
  - { name: POD, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
  - { name: CLUSTER, value: {{ .Release.Name | quote }} }
  - { name: DOMAIN, value: "{{ .Release.Name }}-nodes.{{ .Release.Namespace }}.svc" }
  - { name: VOTERS, value: {{ .Values.voters | quote }} }
  - { name: KEK_URI, value: {{ .Values.kekUri | quote }} }
volumeMounts:
  - { name: script, mountPath: /script }
  - { name: secret, mountPath: /secret }
  - { name: certificates, mountPath: /certificates }
  - { name: node, mountPath: /run/elastickv }
  {{- if .Values.apply.secret }}
  - { name: user-secrets, mountPath: /run/user-secrets, readOnly: true }
  {{- end }}
{{- end }}
