image:
  repository: elastickv
  # The default is the version of the chart.
  tag: ""
  pullSecrets: []

# The name of a Secret with the key kek. Required unless kekUri is set.
# The pods also need the Secret RELEASE-certificates from the script issue-certificates.
secret: ""
# A KEK in a key management service, and the name of a Secret with the environment variables for that service.
# The Secret also holds the credentials for the target of backups.
kekUri: ""
environmentSecret: ""

replicas: 3
# The first pods create the cluster and vote. Do not change this number later.
voters: 3
# The name of a kubernetes.io/tls Secret for the Redis, DynamoDB, SQS and S3 ports. The default is the node certificate.
clientTlsSecret: ""
# Ports that use no TLS, because a proxy ends it. Example: [redis, dynamodb, sqs, s3]
behindTlsProxy: []
# Settings of the server, as in `man elastickv`. Example: {gc-retention: 1h}
settings: {}

# The first pod runs `cluster apply --yes` when it starts, and after each change of these values or of the Secret.
apply:
  # The text of a settings file. Example: --set-file apply.file=settings.yaml
  file: ""
  # Example: [--prune, --keep-old=1h]
  options: []
  # The name of a Secret with the secrets of the users. The file refers to them as file:/run/user-secrets/KEY.
  secret: ""

storage:
  size: 20Gi
  className: ""
resources:
  requests: { cpu: "1", memory: 4Gi }
  # A node uses half of this limit, unless the setting `memory` says otherwise.
  limits: { memory: 4Gi }
# Two pods on one machine would fail together. Turn this off only for trials.
separateMachines: true
nodeSelector: {}
tolerations: []
