# One image for every part: the command says which. Built from the root of the repository:
#   docker build -f deploy/Dockerfile --build-arg TERCET_COMMIT=$(git rev-parse HEAD) -t tercet .
ARG RUST_IMAGE=rust:1.100-slim-bookworm
ARG BASE_IMAGE=debian:bookworm-slim
# Where the program and the CA certificates are copied from. If this names an image, nothing is compiled.
ARG PROGRAM_IMAGE=build

FROM ${RUST_IMAGE} AS build
# What deploy/pgo/build needs to train the program and to merge its counts.
RUN rustup component add llvm-tools && apt-get update && \
    DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends curl postgresql redis-tools
WORKDIR /src
COPY . .
# For `tercet --version`, since the context has no .git. It may be left out.
ARG TERCET_COMMIT
# The registry and the target directory outlive the build in caches, so the first of the two compilations repeats only what has changed.
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/src/target,sharing=locked \
    program=$(deploy/pgo/build) && \
    install -s -m 0755 "$program" /usr/local/bin/tercet

FROM ${PROGRAM_IMAGE} AS program

FROM ${BASE_IMAGE}
RUN groupadd --system --gid 10001 tercet && \
    useradd --system --uid 10001 --gid tercet --home-dir /nonexistent --shell /usr/sbin/nologin tercet
# A new volume that is mounted here takes this owner.
RUN install -d -m 700 -o tercet -g tercet /var/lib/tercet-archive
# For TLS to a hosted PostgreSQL, or to the source of an import.
COPY --from=program /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=program /usr/local/bin/tercet /usr/local/bin/tercet
# The roles keep nothing on disk: the root file system may be read-only, if a frontend gets a volume at /tmp.
USER 10001:10001
ENV TERCET_LOG_FORMAT=json
# RESP, REST (frontend); heartbeats (frontend), replica calls and metrics (worker).
EXPOSE 6379 8080 7379 7380 9380
# A frontend is healthy while it can serve, even if some keys have no quorum: proxies cut unhealthy containers off.
# It answers this without TLS, even if its clients need certificates.
# A worker's container sets this to http://127.0.0.1:9380/readyz.
ENV TERCET_HEALTHCHECK_URL=http://127.0.0.1:8080/readyz?scope=frontend
HEALTHCHECK --interval=5s --timeout=4s --start-period=30s --retries=3 CMD ["tercet", "healthcheck"]
# Both roles drain on SIGTERM.
STOPSIGNAL SIGTERM
ENTRYPOINT ["tercet"]
CMD ["--help"]
