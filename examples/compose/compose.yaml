# Runs three members on one host. docs/run/hosts.md explains how to build the image and create the token.
#
#   docker compose up --detach          # Start the members.
#   docker compose run --rm bootstrap   # Create the cluster. Run this command only once.
name: oarlock

x-container: &container
  image: localhost/oarlock/node:0.5.0
  pull_policy: never
  secrets: [token]

x-member: &member
  <<: *container
  restart: unless-stopped
  stop_grace_period: 30s
  environment:
    OARLOCK_SCOPE: compose
    OARLOCK_DATA_DIR: /var/lib/oarlock
    OARLOCK_CLUSTER_TOKEN_FILE: /run/secrets/token
    OARLOCK_LISTEN_CLIENT: ":2379"
    OARLOCK_LISTEN_PEER: ":2380"
    OARLOCK_LISTEN_OPS: ":2381"

services:
  m1:
    <<: *member
    command: serve --name m1 --peer-url http://m1:2380 --client-url http://m1:2379
    ports: ["127.0.0.1:2379:2379"]
    volumes: ["m1:/var/lib/oarlock"]
  m2:
    <<: *member
    command: serve --name m2 --peer-url http://m2:2380 --client-url http://m2:2379
    ports: ["127.0.0.1:2389:2379"]
    volumes: ["m2:/var/lib/oarlock"]
  m3:
    <<: *member
    command: serve --name m3 --peer-url http://m3:2380 --client-url http://m3:2379
    ports: ["127.0.0.1:2399:2379"]
    volumes: ["m3:/var/lib/oarlock"]

  # The profile keeps `docker compose up` from starting this service. If it ran at every start, it would replace a
  # cluster that has lost its volumes with an empty one. Never enable the profile, or make a service depend on this one.
  bootstrap:
    <<: *container
    profiles: [manual]
    command: cluster bootstrap --peer http://m1:2380,http://m2:2380,http://m3:2380
    environment:
      OARLOCK_TOKEN_FILE: /run/secrets/token

secrets:
  token:
    file: secrets/token

volumes:
  m1:
  m2:
  m3:
