# In a checkout, which it compiles: docker build -f config/deploy/Dockerfile -t countersign .
# In a release's unpacked archive:  docker build --build-arg BINARY=prebuilt -t countersign .
ARG BINARY=build

FROM rust:1.100.1-bookworm AS build
RUN cargo install --locked cargo-auditable@0.7.7
WORKDIR /source
COPY . .
# For a stamped release: --build-arg COUNTERSIGN_STAMP="$(cargo xtask stamp)"
ARG COUNTERSIGN_STAMP
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/var/tmp/release-of-countersign \
    config/deploy/build.sh /usr/local/bin/countersign

FROM scratch AS prebuilt
COPY --chmod=755 countersign /usr/local/bin/countersign

# BuildKit skips the stage that this does not name.
# hadolint ignore=DL3006
FROM ${BINARY} AS binary

# The runtime image has no shell or package manager, and runs as user 65532.
FROM gcr.io/distroless/cc-debian12:nonroot
COPY --from=binary /usr/local/bin/countersign /usr/local/bin/countersign
ENV COUNTERSIGN_PROFILE=/etc/countersign/countersign.toml
# This checks readiness and fails during a Kafka or PostgreSQL outage. Do not use it to restart the container.
HEALTHCHECK --interval=15s --start-period=30s CMD ["countersign", "describe"]
ENTRYPOINT ["countersign"]
CMD ["serve"]
