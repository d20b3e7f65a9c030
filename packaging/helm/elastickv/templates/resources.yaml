apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "elastickv.labels" . | nindent 4 }}
spec:
  selector: {{- include "elastickv.labels" . | nindent 4 }}
  ports:
    - { name: grpc, port: 50051 }
    - { name: redis, port: 6379 }
    - { name: redis-cluster, port: 7379 }
    - { name: dynamodb, port: 8000 }
    - { name: sqs, port: 9324 }
    - { name: s3, port: 9000 }
---
# The nodes must find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
  labels: {{- include "elastickv.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "elastickv.labels" . | nindent 4 }}
  ports:
    - { name: grpc, port: 50051 }
    - { name: https, port: 50080 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "elastickv.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "elastickv.labels" . | nindent 6 }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "elastickv.labels" . | nindent 4 }}
data:
  member.sh: | {{- .Files.Get "files/member.sh" | nindent 4 }}
  {{- with .Values.apply.file }}
  settings.yaml: {{ toJson . }}
  apply-options: {{ join " " $.Values.apply.options | quote }}
  {{- end }}
