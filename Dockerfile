# An image with one Mesh node and containerd.
#
# Build from source:
#
#   docker build -t mesh .
#
# Or use a prebuilt binary, which needs no Rust image:
#
#   cargo build --locked --release -p mesh && install -D target/release/mesh target/image/mesh
#   docker build --build-arg BUILDER=debian:bookworm-slim -t mesh .
#
# Without a registry, create the base image from Debian's packages:
#
#   debootstrap --variant=minbase bookworm base && tar -C base -c . | docker import - debian:bookworm-slim

# The builder's glibc must be no newer than the base image's.
ARG BASE=debian:bookworm-slim
ARG BUILDER=rust:1.100-bookworm

FROM ${BUILDER} AS build
# `release`, or `fast` for a demo, which builds much sooner and runs several times slower.
ARG CARGO_PROFILE=release
WORKDIR /src
COPY . .
RUN sh packaging/docker/build.sh /mesh "$CARGO_PROFILE"

FROM ${BASE}
RUN apt-get update -qq \
    && apt-get install --no-install-recommends -y -qq ca-certificates containerd iproute2 nftables runc \
    && rm -rf /var/lib/apt/lists/*
COPY --from=build /mesh /usr/local/bin/mesh
COPY packaging/docker/node.sh /usr/local/bin/node.sh
COPY packaging/docker/containerd.toml /etc/containerd/config.toml
# Only docker-compose.yml uses this token. It is no secret from anyone who has the image.
RUN umask 077 && mesh token generate > /usr/local/share/mesh-demo-token

# The node's data, and containerd's layers, which cannot be stored on the container's own overlay filesystem.
VOLUME ["/var/lib/mesh", "/var/lib/containerd"]
EXPOSE 6443/tcp 7443/udp 7444/udp 7443/tcp 7444/tcp
STOPSIGNAL SIGTERM
ENTRYPOINT ["/usr/local/bin/node.sh"]
