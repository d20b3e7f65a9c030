# yaml-language-server: $schema=settings.schema.json
#
# The settings of the cluster. This file has no secrets, so keep it in Git.
#   elastickv-admin cluster apply -f settings.yaml --dry-run    shows what would change
#   elastickv-admin cluster apply -f settings.yaml              changes it
#
# A section that is missing here stays as it is. A missing key in a section gets its default.

# `elastickv-admin user --help` explains roles and grants.
users:
#  shop:
#    grants: ["write=redis:shop:*", "all=table:shop-*"]
#    access-key: true           # for DynamoDB, SQS and S3; --secrets-dir gets the new secrets
#    connections: 200           # on each node
#  prometheus:
#    roles: [monitor]
#    token: env:METRICS_TOKEN   # or file:PATH

# OpenID Connect providers, whose tokens log in as a user or with roles.
issuers:
#  corp:
#    url: https://login.example.com
#    mappings:
#      - { audience: elastickv, claims: { groups: dba }, roles: [operate, admin] }

quotas:
#  bucket:*: 10GiB
#  redis/0: 2GiB

# Whether S3 may serve public buckets and objects without a signature.
public-data: deny

key-policy:
  max-age: 90d
#  window: 01:00-05:00          # in UTC

# Each cluster needs its own target.
#backups:
#  target: s3://BUCKET/PREFIX
#  keep: 7d

# Spreads the data over the members. Once it is applied, this cannot be undone.
#placement:
#  replicas: 3

journal:
  keep: 365d
#  marks: [table:shop-customers]   # summarize who reads these
