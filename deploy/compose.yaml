# A whole cluster in containers:
#
#   docker compose -f deploy/compose.yaml up --build                          # redis-cli -p 6379, curl 127.0.0.1:8080
#   docker compose -f deploy/compose.yaml --profile monitoring up --build     # and Grafana on 127.0.0.1:3000
#   docker compose -f deploy/compose.yaml kill w2                             # clients notice nothing
#   docker compose -f deploy/compose.yaml kill kv-controller                  # the second one serves on 6380 and 8081
#
# Secrets are files. Those in secrets/dev are public, and only fit for development. For anything else, make your own
# (the directory is private, and the files are readable because containers have their own users):
#
#   install -d -m 700 deploy/secrets/own && for s in cluster_secret db_password tercet_password grafana_password; do
#     (umask 022; openssl rand -hex 32 > deploy/secrets/own/$s); done
#   TERCET_SECRETS=./secrets/own docker compose -f deploy/compose.yaml -f deploy/compose.password.yaml up --build
#
# compose.password.yaml requires a password from clients. Without it there is none, and protected mode is off, because
# inside its container the controller has to listen on all addresses. Its ports are published on the host's loopback
# only, so other machines cannot reach it, but every user of the host can. Add the password on a shared host, and before
# you change that address.
#
# compose.archive.yaml keeps a continuous archive, in a volume or on S3.

x-role: &role
  image: ${TERCET_IMAGE:-tercet:latest}
  pull_policy: never
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  stop_grace_period: 15s

x-controller: &controller
  <<: *role
  command: [frontend]
  networks: [cluster]
  secrets: [cluster_secret]
  # For the snapshots of followers that cannot take a stream, and for `tercet restore`. They may be larger than memory.
  volumes: [/tmp]

x-controller-environment: &controller-environment
  TERCET_WORKERS: w1,w2,w3,w4
  TERCET_RESP: 0.0.0.0:6379
  TERCET_REST: 0.0.0.0:8080
  TERCET_LISTEN: 0.0.0.0:7379
  TERCET_PROTECTED_MODE: "no"
  # The containers share one machine. The two controllers count on half of its memory, and the workers on the rest.
  # If you give a container a memory limit, raise its share to 100%.
  TERCET_MEMORY_BYTES: 25%
  TERCET_CLUSTER_SECRET_FILE: /run/secrets/cluster_secret

x-worker: &worker
  <<: *role
  command: [worker]
  # The user of the database's image, who alone may read its files. The worker has them written as they change.
  user: "70:10001"
  networks: [cluster, databases]
  secrets: [cluster_secret, db_password]

x-worker-environment: &worker-environment
  TERCET_LISTEN: 0.0.0.0:7380
  TERCET_METRICS_LISTEN: 0.0.0.0:9380
  TERCET_MEMORY_BYTES: 12%
  TERCET_FRONTENDS: kv-controller:7379,kv-controller2:7379
  TERCET_CLUSTER_SECRET_FILE: /run/secrets/cluster_secret
  TERCET_POSTGRES_PASSWORD_FILE: /run/secrets/db_password
  TERCET_HEALTHCHECK_URL: http://127.0.0.1:9380/readyz
  # The database's volume, which is mounted read-only.
  TERCET_POSTGRES_DATA: /postgres

x-database: &database
  image: postgres:16-alpine
  restart: unless-stopped
  # These are the settings of `tercet postgres-settings --memory-bytes 1GiB`.
  command:
    - postgres
    - -cmax_connections=24
    - -cshared_buffers=256MB
    - -cwork_mem=8MB
    - -cwal_level=minimal
    - -cmax_wal_senders=0
    - -cwal_buffers=16MB
    - -cmax_wal_size=2048MB
    - -cmin_wal_size=64MB
    - -ccheckpoint_timeout=15min
    - -cautovacuum_vacuum_scale_factor=0.05
    - -cautovacuum_vacuum_cost_delay=1ms
    - -cautovacuum_max_workers=2
    - -cjit=off
    - -cdefault_statistics_target=10
    - -cmax_parallel_workers_per_gather=0
    - -crandom_page_cost=1.1
    - -cupdate_process_title=off
    - -clc_messages=C
  environment:
    # From version 18 on, the image's default is outside the volumes below.
    PGDATA: /var/lib/postgresql/data
    POSTGRES_USER: tercet
    POSTGRES_DB: tercet
    POSTGRES_PASSWORD_FILE: /run/secrets/db_password
    POSTGRES_INITDB_ARGS: --data-checksums --wal-segsize=1 --encoding=UTF8 --locale=C --auth-host=scram-sha-256
  healthcheck:
    # By TCP: while the image initialises the database it serves on the socket only, and is not ready yet.
    test: [CMD, pg_isready, --quiet, --host=127.0.0.1, --username=tercet, --dbname=tercet]
    interval: 2s
    timeout: 3s
    retries: 30
  stop_grace_period: 60s
  networks: [databases]
  secrets: [db_password]

# No service waits for another's health check, so the cluster starts even if one is missing or damaged.
services:
  # Sentinel clients are given these names. For clients on the host, set `resp-advertise` to the published address.
  kv-controller:
    <<: *controller
    # For all six services: Compose builds in parallel, and exporting one tag twice can fail.
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    environment:
      <<: *controller-environment
      TERCET_FRONTEND_NAME: kv-controller
      TERCET_ADVERTISE: kv-controller:7379
    ports:
      - 127.0.0.1:${TERCET_RESP_PORT:-6379}:6379
      - 127.0.0.1:${TERCET_REST_PORT:-8080}:8080
  kv-controller2:
    <<: *controller
    environment:
      <<: *controller-environment
      TERCET_FRONTEND_NAME: kv-controller2
      TERCET_ADVERTISE: kv-controller2:7379
    ports:
      - 127.0.0.1:${TERCET_RESP_PORT2:-6380}:6379
      - 127.0.0.1:${TERCET_REST_PORT2:-8081}:8080

  w1:
    <<: *worker
    environment:
      <<: *worker-environment
      TERCET_ID: w1
      TERCET_ADVERTISE: w1:7380
      TERCET_POSTGRES: host=db1 user=tercet dbname=tercet
    volumes: ["db1:/postgres:ro"]
    depends_on: [db1]
  w2:
    <<: *worker
    environment:
      <<: *worker-environment
      TERCET_ID: w2
      TERCET_ADVERTISE: w2:7380
      TERCET_POSTGRES: host=db2 user=tercet dbname=tercet
    volumes: ["db2:/postgres:ro"]
    depends_on: [db2]
  w3:
    <<: *worker
    environment:
      <<: *worker-environment
      TERCET_ID: w3
      TERCET_ADVERTISE: w3:7380
      TERCET_POSTGRES: host=db3 user=tercet dbname=tercet
    volumes: ["db3:/postgres:ro"]
    depends_on: [db3]
  w4:
    <<: *worker
    environment:
      <<: *worker-environment
      TERCET_ID: w4
      TERCET_ADVERTISE: w4:7380
      TERCET_POSTGRES: host=db4 user=tercet dbname=tercet
    volumes: ["db4:/postgres:ro"]
    depends_on: [db4]

  db1:
    <<: *database
    volumes: ["db1:/var/lib/postgresql/data"]
  db2:
    <<: *database
    volumes: ["db2:/var/lib/postgresql/data"]
  db3:
    <<: *database
    volumes: ["db3:/var/lib/postgresql/data"]
  db4:
    <<: *database
    volumes: ["db4:/var/lib/postgresql/data"]

  prometheus:
    profiles: [monitoring]
    image: prom/prometheus:v3.15.1
    restart: unless-stopped
    volumes:
      - ./prometheus:/etc/prometheus:ro
      - prometheus:/prometheus
    ports: ["127.0.0.1:${TERCET_PROMETHEUS_PORT:-9090}:9090"]
    networks: [cluster]
    # The controller's password, which it ignores while it has none.
    secrets: [tercet_password]

  grafana:
    profiles: [monitoring]
    image: grafana/grafana:12.4.15
    restart: unless-stopped
    environment:
      GF_SECURITY_ADMIN_PASSWORD__FILE: /run/secrets/grafana_password
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_ANONYMOUS_ORG_ROLE: Viewer
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /var/lib/grafana/dashboards/overview.json
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
    volumes:
      - ../grafana/provisioning:/etc/grafana/provisioning:ro
      - ../grafana/dashboards:/var/lib/grafana/dashboards:ro
      - grafana:/var/lib/grafana
    ports: ["127.0.0.1:${TERCET_GRAFANA_PORT:-3000}:3000"]
    networks: [cluster]
    secrets: [grafana_password]
    depends_on: [prometheus]

networks:
  cluster: {}
  # Only workers reach databases, and databases reach nothing.
  databases: { internal: true }

volumes:
  db1: {}
  db2: {}
  db3: {}
  db4: {}
  prometheus: {}
  grafana: {}

secrets:
  # Shared by controller and workers.
  cluster_secret: { file: "${TERCET_SECRETS:-./secrets/dev}/cluster_secret" }
  # Of every worker's PostgreSQL.
  db_password: { file: "${TERCET_SECRETS:-./secrets/dev}/db_password" }
  # The clients' password, with compose.password.yaml.
  tercet_password: { file: "${TERCET_SECRETS:-./secrets/dev}/tercet_password" }
  # Of Grafana's user `admin`.
  grafana_password: { file: "${TERCET_SECRETS:-./secrets/dev}/grafana_password" }
