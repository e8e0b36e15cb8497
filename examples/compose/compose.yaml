# Runs three members with TLS and authentication on one host. docs/run/hosts.md explains how to build the image.
#
#   docker compose run --rm certificates   # Create the certificates and the cluster token, or renew the certificates.
#   docker compose up --detach             # Start the members.
#   docker compose run --rm bootstrap      # Create the cluster. Run this command only once.
#   docker compose run --rm credentials    # Create the administrator's credentials, or update them.
#
# `make dashboard` performs all these steps, and adds Prometheus and Grafana from the profile `monitoring`.
name: oarlock

x-container: &container
  image: localhost/oarlock/node:0.8.0
  pull_policy: never
  init: true
  environment: &environment
    OARLOCK_CLUSTER_TOKEN_FILE: /etc/oarlock/token
    OARLOCK_CA_FILE: /etc/oarlock/ca.pem
    OARLOCK_PEERS: https://m1:2380,https://m2:2380,https://m3:2380

x-task: &task
  <<: *container
  profiles: [manual]
  volumes: ["secrets:/etc/oarlock"]

x-member: &member
  <<: *container
  restart: unless-stopped
  stop_grace_period: 30s
  environment:
    <<: *environment
    OARLOCK_SCOPE: compose
    OARLOCK_DATA_DIR: /var/lib/oarlock
    OARLOCK_TLS_CA: /etc/oarlock/ca.pem
    OARLOCK_CREDENTIALS: /etc/oarlock/administrator  # for `docker compose exec`
    OARLOCK_LISTEN_CLIENT: ":2379"
    OARLOCK_LISTEN_PEER: ":2380"
    OARLOCK_LISTEN_OPS: ":2381"
  # A member is healthy if it is a voter, confirms a quorum and has no alarm, such as a full disk. No member is healthy
  # before the bootstrap, so omit `--wait` at the first start. The check does not import Oarlock, to save CPU time.
  healthcheck:
    test:
      - CMD
      - python
      - -ISc
      - |
        import http.client
        member = http.client.HTTPConnection("127.0.0.1:2381")
        for path in ("/health", "/readyz"):
            member.request("GET", path)
            response = member.getresponse()
            print(response.read().decode())
            if response.status != 200:
                raise SystemExit(1)
    interval: 10s
    timeout: 5s
    retries: 2
    start_period: 30s

services:
  m1:
    <<: *member
    command: >-
      serve --name m1 --peer-url https://m1:2380 --client-url https://m1:2379
      --tls-cert /etc/oarlock/m1/member.pem --tls-key /etc/oarlock/m1/member.key
    ports: ["127.0.0.1:2379:2379", "127.0.0.1::2381"]
    volumes: ["m1:/var/lib/oarlock", "secrets:/etc/oarlock:ro"]
  m2:
    <<: *member
    command: >-
      serve --name m2 --peer-url https://m2:2380 --client-url https://m2:2379
      --tls-cert /etc/oarlock/m2/member.pem --tls-key /etc/oarlock/m2/member.key
    ports: ["127.0.0.1:2389:2379", "127.0.0.1::2381"]
    volumes: ["m2:/var/lib/oarlock", "secrets:/etc/oarlock:ro"]
  m3:
    <<: *member
    command: >-
      serve --name m3 --peer-url https://m3:2380 --client-url https://m3:2379
      --tls-cert /etc/oarlock/m3/member.pem --tls-key /etc/oarlock/m3/member.key
    ports: ["127.0.0.1:2399:2379", "127.0.0.1::2381"]
    volumes: ["m3:/var/lib/oarlock", "secrets:/etc/oarlock:ro"]

  # Only this service mounts the volume with the CA's private key.
  certificates:
    <<: *task
    entrypoint: [sh, -ec]
    command:
      - |
        oarlock cluster certificates /var/lib/oarlock m1 m2 m3 --also 127.0.0.1 --also localhost
        cd /var/lib/oarlock
        cp -R ca.pem token m1 m2 m3 /etc/oarlock
    volumes: ["ca:/var/lib/oarlock", "secrets:/etc/oarlock"]

  # The profile keeps `docker compose up` from starting this service. If it ran at every start, it would replace a
  # cluster that has lost its volumes with an empty one. Never enable the profile, or make a service depend on this one.
  bootstrap:
    <<: *task
    command: cluster bootstrap --peer https://m1:2380,https://m2:2380,https://m3:2380

  credentials:
    <<: *task
    command: cluster credentials /etc/oarlock/administrator --admin

  prometheus:
    image: prom/prometheus:v3.16.0
    security_opt: [label=disable]  # SELinux would otherwise deny access to the files that are mounted from the host.
    profiles: [monitoring]
    restart: unless-stopped
    ports: ["127.0.0.1:${PROMETHEUS_PORT:-9090}:9090"]
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ../../charts/oarlock-operator/files/alerts.yaml:/etc/prometheus/alerts.yaml:ro
      - prometheus:/prometheus

  # Anyone who can reach the port can view the dashboard. The login form and basic authentication are disabled.
  grafana:
    image: grafana/grafana:13.4.0
    security_opt: [label=disable]
    profiles: [monitoring]
    restart: unless-stopped
    ports: ["127.0.0.1:${GRAFANA_PORT:-3000}:3000"]
    volumes:
      - ./grafana/datasources:/etc/grafana/provisioning/datasources:ro
      - ./grafana/dashboards:/etc/grafana/provisioning/dashboards:ro
      - ../../charts/oarlock-operator/files/dashboards:/etc/oarlock/dashboards:ro
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_BASIC_ENABLED: "false"
      GF_AUTH_DISABLE_LOGIN_FORM: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/oarlock/dashboards/oarlock.json
      # These settings keep Grafana from contacting the internet.
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
      GF_ANALYTICS_CHECK_FOR_PLUGIN_UPDATES: "false"
      GF_NEWS_NEWS_FEED_ENABLED: "false"
      GF_PLUGINS_PREINSTALL_DISABLED: "true"
      GF_PLUGINS_PUBLIC_KEY_RETRIEVAL_DISABLED: "true"
      GF_SECURITY_DISABLE_GRAVATAR: "true"

volumes:
  ca:
  secrets:
  m1:
  m2:
  m3:
  prometheus:
