FROM debian:12-slim

# The user is created first, so that it has the ID that patroni.yaml runs as.
RUN groupadd --gid 999 postgres \
    && useradd --uid 999 --gid 999 --home-dir /var/lib/postgresql postgres \
    && apt-get update \
    && apt-get install -y --no-install-recommends patroni postgresql-15 python3-kubernetes \
    && pg_dropcluster 15 main \
    && rm -rf /var/lib/apt/lists/*

ENV PATH=/usr/lib/postgresql/15/bin:$PATH
USER 999:999
ENTRYPOINT ["patroni"]
