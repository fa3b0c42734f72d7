# The commands of CONTRIBUTING.md by name. Each step lives in .ci/run.

# The default tier, as CI runs it.
ci:
    .ci/run

# Formatting and the tests that start no server.
quick:
    .ci/run quick

# The slow steps that have gone longest without a pass.
due minutes="20":
    .ci/run due {{minutes}}

# All slow steps that have not passed on these sources.
full:
    .ci/run full

# Installs the clients, reference servers and linters.
tools:
    .ci/run tools

fmt:
    cargo fmt --all

lint:
    .ci/run fmt scripts lint

# Checks that the crates without I/O stay so, and runs the tests that start no server.
pure:
    .ci/run pure unit

test:
    .ci/run test

# Real clients only, with their output.
clients:
    cargo test --workspace --test server clients:: -- --include-ignored --nocapture

# All attacks in random order on the release build, with the bystander's latency for each.
attacks seconds="3600":
    RINGLANE_ATTACK_SECONDS={{seconds}} .ci/run attacks

# Verified writes, on the release build.
conservation seconds="1800":
    RINGLANE_CONSERVATION_SECONDS={{seconds}} .ci/run conservation

fuzz seconds="60":
    FUZZ_SECONDS={{seconds}} .ci/run fuzz

# Benchmarks in wall time; for figures independent of machine noise, see `instructions`.
bench:
    cargo bench -p ringlane-benches --bench parsers --bench shard --bench ttl_wheel --bench ring --bench mesh

# Instructions per request against benches/instructions.baseline.
instructions:
    .ci/run instructions

doc:
    .ci/run doc
