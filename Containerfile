# The images of Gristmill. From this folder:
#
#   podman build -t gristmill:TAG .
#   podman build -t gristmill-python:TAG --target python .
#
# `--build-context program=FOLDER` takes the program from that folder and compiles nothing. BASE is a Debian with the C library of
# RUST, or a newer one.
ARG RUST=rust:1.100-trixie
ARG BASE=debian:trixie-slim

FROM ${RUST} AS build
WORKDIR /source
COPY . .
RUN cargo install --locked --path . --bin gristmill --root /installed

FROM scratch AS program
COPY --from=build /installed/bin/gristmill /

FROM ${BASE} AS system
# Buckets are reached over TLS.
RUN apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends ca-certificates && \
    apt-get clean && rm -rf /var/lib/apt/lists/*
ENV HOME=/tmp
WORKDIR /tmp
ENTRYPOINT ["/usr/bin/gristmill"]

FROM system AS system-python
RUN apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends python3 python3-cloudpickle && \
    apt-get clean && rm -rf /var/lib/apt/lists/*

FROM system-python AS python
COPY python/gristmill /usr/lib/python3/dist-packages/gristmill
COPY --from=program --chmod=0755 gristmill /usr/bin/gristmill
# A number and not a name, so that kubelet can verify that it is not root.
USER 65532:65532

FROM system
COPY --from=program --chmod=0755 gristmill /usr/bin/gristmill
USER 65532:65532
