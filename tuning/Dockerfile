# A node in a container. From the root of the repository:
#
#   docker build -f tuning/Dockerfile -t ringlane .
#
# docs/tuning.md has the command that runs it, with the required seccomp profile and limits.

# Tags move, so both images are named by digest too. docs/tuning.md says how to take newer ones.
ARG BUILD_IMAGE=rust:1.99.1-bookworm@sha256:e12566d5abc17a0da741628782cdb504b68b8961f5bfcf677936bf3e8b32de29
ARG RUNTIME_IMAGE=gcr.io/distroless/cc-debian12:nonroot@sha256:9dac0a79194e45a7da0158a9c6da57b217585af0786db3845d1f0ec1a0dd182f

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
