# A node in a container. From the root of the repository:
#
#   docker build -f tuning/Dockerfile -t ringlane .
#
# docs/deploy.md has the command that runs it, with the required seccomp profile and limits.
# This file has never been built.

# Tags move. For a reproducible build, pass both images by digest with --build-arg.
ARG BUILD_IMAGE=rust:1.99.1-bookworm
ARG RUNTIME_IMAGE=gcr.io/distroless/cc-debian12:nonroot

FROM ${BUILD_IMAGE} AS build
WORKDIR /source
COPY . .
RUN cargo build --release --locked --package ringlane --bin ringlane

# Only a C library: no shell, no package manager. The same Debian as above, since tuning/seccomp.json
# is written for its C library; its user `nonroot` has the id 65532.
FROM ${RUNTIME_IMAGE}
COPY --from=build /source/target/release/ringlane /usr/local/bin/ringlane
# By number, so that Kubernetes can verify that it is not root.
USER 65532:65532
EXPOSE 11211
STOPSIGNAL SIGTERM
ENTRYPOINT ["/usr/local/bin/ringlane"]
# Mount a file of users there; see docs/security.md.
CMD ["serve", "--listen", "0.0.0.0", "--auth-file", "/etc/ringlane/users.toml"]
