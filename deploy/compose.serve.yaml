# `tercet serve` and its PostgreSQL, with one copy of every key. compose.yaml has a cluster with three.
#
#   docker compose -f deploy/compose.serve.yaml up --build    # redis-cli -p 6379, curl 127.0.0.1:8080
#
# The database's password in secrets/dev is public, so the database is on a network that only Tercet reaches.
# For anything but development, make secrets of your own before the first start, as the top of compose.yaml shows. Then:
#
#   TERCET_SECRETS=./secrets/own docker compose -f deploy/compose.serve.yaml -f deploy/compose.serve.password.yaml up --build
#
# That requires a password from clients. Without it there is none, and protected mode is off, because inside its container
# Tercet has to listen on all addresses. Its ports are published on the host's loopback only, so other machines cannot
# reach it, but every user of the host can. Add the password on a shared host, and before you change that address.

services:
  tercet:
    image: ${TERCET_IMAGE:-tercet:latest}
    pull_policy: never
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    command: [serve]
    environment:
      DATABASE_URL: postgres://tercet@db/tercet
      TERCET_POSTGRES_PASSWORD_FILE: /run/secrets/db_password
      TERCET_RESP: 0.0.0.0:6379
      TERCET_REST: 0.0.0.0:8080
      # Sentinel clients are given this name. For clients on the host, set it to the published address.
      TERCET_RESP_ADVERTISE: tercet
      TERCET_PROTECTED_MODE: "no"
      # PostgreSQL gets the other half. If you give the container a memory limit, of 512 MiB or more, raise this to 100%.
      TERCET_MEMORY_BYTES: 50%
    ports:
      - 127.0.0.1:${TERCET_RESP_PORT:-6379}:6379
      - 127.0.0.1:${TERCET_REST_PORT:-8080}:8080
    restart: unless-stopped
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    stop_grace_period: 15s
    networks: [default, database]
    secrets: [db_password]
    # For the snapshots of followers that cannot take a stream, and for `tercet restore`. They may be larger than memory.
    volumes: [/tmp]
    # Tercet waits for the database by itself.
    depends_on: [db]

  db:
    image: postgres:16-alpine
    environment:
      # From version 18 on, the image's default is outside the volume below.
      PGDATA: /var/lib/postgresql/data
      POSTGRES_USER: tercet
      POSTGRES_DB: tercet
      POSTGRES_PASSWORD_FILE: /run/secrets/db_password
      POSTGRES_INITDB_ARGS: --data-checksums --encoding=UTF8 --locale=C --auth-host=scram-sha-256
    healthcheck:
      # By TCP: while the image initialises the database it serves on the socket only, and is not ready yet.
      test: [CMD, pg_isready, --quiet, --host=127.0.0.1, --username=tercet, --dbname=tercet]
      interval: 2s
      timeout: 3s
      retries: 30
    restart: unless-stopped
    stop_grace_period: 60s
    networks: [database]
    secrets: [db_password]
    volumes: ["db:/var/lib/postgresql/data"]

networks:
  database: { internal: true }

volumes:
  db: {}

secrets:
  db_password: { file: "${TERCET_SECRETS:-./secrets/dev}/db_password" }
