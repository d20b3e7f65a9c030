# Three nodes with TLS and encryption on one machine. The first start creates all files in the volume `operator`.
#   docker compose up -d
#   docker compose run --rm admin user add shop 'write=redis:*'
name: elastickv

x-common: &common
  image: ${ELASTICKV_IMAGE:-elastickv:latest}
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-node: &node
  <<: *common
  restart: unless-stopped
  stop_grace_period: 40s
  ulimits: { memlock: -1 }
  # The nodes share the memory of the machine.
  environment: { ELASTICKV_MEMORY: 15% }
  depends_on:
    init: { condition: service_completed_successfully }

services:
  init:
    <<: *common
    command:
      - sh
      - -c
      - test -d trial || elastickv-admin cluster init trial n1=n1 n2=n2 n3=n3 --also-host localhost --generate-kek --kek-in bundle
    volumes: ["operator:/home/elastickv"]
  admin:
    <<: *common
    profiles: [tools]
    entrypoint: [elastickv-admin]
    command: [cluster, status]
    volumes: ["operator:/home/elastickv"]
  # Each node sees only its own files.
  n1:
    <<: *node
    ports: ["127.0.0.1:6379:6379", "127.0.0.1:8000:8000", "127.0.0.1:9324:9324", "127.0.0.1:9000:9000", "127.0.0.1:50051:50051"]
    volumes:
      - { type: volume, source: operator, target: /etc/elastickv, read_only: true, volume: { subpath: trial/nodes/n1 } }
      - n1:/var/lib/elastickv
  n2:
    <<: *node
    volumes:
      - { type: volume, source: operator, target: /etc/elastickv, read_only: true, volume: { subpath: trial/nodes/n2 } }
      - n2:/var/lib/elastickv
  n3:
    <<: *node
    volumes:
      - { type: volume, source: operator, target: /etc/elastickv, read_only: true, volume: { subpath: trial/nodes/n3 } }
      - n3:/var/lib/elastickv

volumes: { operator: {}, n1: {}, n2: {}, n3: {} }
