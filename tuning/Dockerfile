# A node in a container. From the root of the repository:
#
#   docker build -f tuning/Dockerfile -t ringlane .
#
# docs/deploy.md has the commands that run it. This file has never been built; `tuning/package image`
# builds an image with the same settings without Docker.

# Tags move. For a reproducible build, pass both images by digest with --build-arg.
ARG BUILD_IMAGE=rust:1.100.1-bookworm
ARG RUNTIME_IMAGE=gcr.io/distroless/cc-debian12:nonroot

FROM ${BUILD_IMAGE} AS build
WORKDIR /source
COPY . .
# For `ringlane --version`, since .git is not copied: --build-arg RINGLANE_BUILD_COMMIT=$(git rev-parse HEAD)
ARG RINGLANE_BUILD_COMMIT
RUN cargo build --release --locked --package ringlane --bin ringlane && mkdir /data

# Only a C library: no shell, no package manager. The same Debian as above, since tuning/seccomp.json
# is written for its C library; its user `nonroot` has the id 65532.
FROM ${RUNTIME_IMAGE}
COPY --from=build /source/target/release/ringlane /usr/local/bin/ringlane
COPY --from=build --chown=65532:65532 /data /var/lib/ringlane
# By number, so that Kubernetes can verify that it is not root.
USER 65532:65532
EXPOSE 11211
STOPSIGNAL SIGTERM
# For the health check, which reads the same variable.
ENV RINGLANE_ADMIN=127.0.0.1:9150
HEALTHCHECK --interval=10s --timeout=6s --start-period=5m CMD ["/usr/local/bin/ringlane", "health"]
ENTRYPOINT ["/usr/local/bin/ringlane"]
# Listens on loopback only. RINGLANE_LISTEN=0.0.0.0 needs a password or users; see docs/security.md.
CMD ["serve"]
