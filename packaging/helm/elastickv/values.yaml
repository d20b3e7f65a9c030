image:
  repository: elastickv
  # The default is the version of the chart.
  tag: ""
  pullSecrets: []

# The name of a Secret with ca.crt, ca.key, and kek unless kekUri is set. Required.
secret: ""
# A KEK in a key management service, and the name of a Secret with the environment variables for that service.
# The Secret also holds the credentials for the target of backups.
kekUri: ""
environmentSecret: ""

replicas: 3
# The first pods create the cluster and vote. Do not change this number later.
voters: 3
# Further names under which clients reach the nodes.
alsoHosts: []
# Settings of the server, as in `man elastickv`. Example: {gc-retention: 1h}
settings: {}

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
