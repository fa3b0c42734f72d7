//! `ringlane-store`, the sidecar that connects backed keys to PostgreSQL.

fn main() {}
