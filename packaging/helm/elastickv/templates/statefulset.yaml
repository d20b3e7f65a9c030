{{- if lt (int .Values.replicas) (int .Values.voters) }}
{{- fail "replicas must be at least as large as voters" }}
{{- end }}
{{- if and (eq (int .Values.voters) 1) (gt (int .Values.replicas) 1) }}
{{- fail "several replicas need more than one voter: a single voter that loses its volume would create a second cluster" }}
{{- end }}
{{- if not (or .Values.secret .Values.kekUri) }}
{{- fail "set `secret` to a Secret with the key kek, or set `kekUri`; see docs/operator-guide/kubernetes.md" }}
{{- end }}
{{- if without .Values.behindTlsProxy "redis" "dynamodb" "sqs" "s3" }}
{{- fail "behindTlsProxy may list only redis, dynamodb, sqs and s3" }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "elastickv.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ .Release.Name }}-nodes
  # No node is ready without a majority, so all must start at once. Updates still restart one pod at a time.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels: {{- include "elastickv.labels" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "elastickv.labels" . | nindent 8 }}
    spec:
      automountServiceAccountToken: false
      # The server would read the variables of a service named elastickv as its settings.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 100
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        # Otherwise, each start would make all data files writable for the group.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      {{- if .Values.separateMachines }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "elastickv.labels" . | nindent 18 }}
      {{- end }}
      initContainers:
        - name: prepare
          command: [sh, /script/member.sh, prepare]
          {{- include "elastickv.manager" . | nindent 10 }}
            - { name: data, mountPath: /var/lib/elastickv }
      containers:
        - name: elastickv
          command: [elastickv, --config, /run/elastickv/node/elastickv.yaml]
          {{- include "elastickv.container" . | nindent 10 }}
          resources: {{ toJson .Values.resources }}
          env:
            {{- if .Values.clientTlsSecret }}
            - { name: ELASTICKV_CLIENT_TLS_CERT, value: /run/client-tls/tls.crt }
            - { name: ELASTICKV_CLIENT_TLS_KEY, value: /run/client-tls/tls.key }
            {{- end }}
            {{- with .Values.behindTlsProxy }}
            - { name: ELASTICKV_BEHIND_TLS_PROXY, value: {{ join "," . | quote }} }
            {{- end }}
            {{- range $name, $value := .Values.settings }}
            - { name: ELASTICKV_{{ $name | upper | replace "-" "_" }}, value: {{ toJson $value | trimAll "\"" | quote }} }
            {{- end }}
          {{- with .Values.environmentSecret }}
          envFrom: [{ secretRef: { name: {{ quote . }} } }]
          {{- end }}
          ports:
            - { name: grpc, containerPort: 50051 }
            - { name: redis, containerPort: 6379 }
            - { name: redis-cluster, containerPort: 7379 }
            - { name: dynamodb, containerPort: 8000 }
            - { name: sqs, containerPort: 9324 }
            - { name: s3, containerPort: 9000 }
            - { name: https, containerPort: 50080 }
          readinessProbe:
            httpGet: { path: /readyz, port: https, scheme: HTTPS }
            periodSeconds: 3
            timeoutSeconds: 3
          livenessProbe:
            httpGet: { path: /healthz, port: https, scheme: HTTPS }
            timeoutSeconds: 5
            failureThreshold: 12
          volumeMounts:
            - { name: node, mountPath: /run/elastickv, readOnly: true }
            - { name: data, mountPath: /var/lib/elastickv }
            {{- if .Values.clientTlsSecret }}
            - { name: client-tls, mountPath: /run/client-tls, readOnly: true }
            {{- end }}
        - name: manage
          command: [sh, /script/member.sh, manage]
          {{- include "elastickv.manager" . | nindent 10 }}
            - { name: data, mountPath: /var/lib/elastickv, readOnly: true }
      volumes:
        - { name: script, configMap: { name: {{ .Release.Name }} } }
        # The programs refuse a key that all users can read. The mode 288 is 0440.
        - { name: certificates, secret: { secretName: {{ .Release.Name }}-certificates, defaultMode: 288 } }
        {{- with .Values.clientTlsSecret }}
        - name: client-tls
          secret:
            secretName: {{ quote . }}
            defaultMode: 288
            items: [{ key: tls.crt, path: tls.crt }, { key: tls.key, path: tls.key }]
        {{- end }}
        {{- with .Values.apply.secret }}
        - { name: user-secrets, secret: { secretName: {{ quote . }}, defaultMode: 288 } }
        {{- end }}
        - name: secret
          {{- with .Values.secret }}
          secret:
            secretName: {{ quote . }}
            defaultMode: 288
            # Either key may be missing. Other keys of the Secret never reach the pod.
            optional: true
            items: [{ key: kek, path: kek }, { key: kek-previous, path: kek-previous }]
          {{- else }}
          emptyDir: {}
          {{- end }}
        # The keys stay in memory, and never reach the data volume.
        - { name: node, emptyDir: { medium: Memory } }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests: { storage: {{ .Values.storage.size }} }
