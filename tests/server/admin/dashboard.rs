//! Generates the dashboard in `tuning/monitoring` from a table. `RINGLANE_RENEW=1` rewrites the
//! file.

use serde_json::{Value, json};

/// Title, unit, description, and queries with their legends. In a query `@` selects the chosen nodes, and `~` does so
/// over the interval of a rate.
type Panel = (&'static str, &'static str, &'static str, &'static [(&'static str, &'static str)]);

const PANELS: &[Panel] = &[
    (
        "Calls",
        "ops",
        "Calls per second; each key of a memcached get counts as one call.",
        &[("{{protocol}}", "sum by (protocol) (rate(ringlane_command_calls_total~))")],
    ),
    (
        "Latency",
        "s",
        "Time from the arrival of a request until its reply is passed to the kernel.",
        &[
            (
                "p50",
                "histogram_quantile(0.5, sum by (le) (rate(ringlane_request_duration_seconds_bucket~)))",
            ),
            (
                "p99",
                "histogram_quantile(0.99, sum by (le) (rate(ringlane_request_duration_seconds_bucket~)))",
            ),
            (
                "p99.9",
                "histogram_quantile(0.999, sum by (le) (rate(ringlane_request_duration_seconds_bucket~)))",
            ),
        ],
    ),
    (
        "Hit rate",
        "percentunit",
        "Share of the reads that find their item.",
        &[(
            "{{instance}}",
            "rate(ringlane_get_hits_total~) / (rate(ringlane_get_hits_total~) + rate(ringlane_get_misses_total~))",
        )],
    ),
    (
        "p99 by command",
        "s",
        "All but the most common commands are counted as other.",
        &[(
            "{{protocol}} {{command}}",
            "histogram_quantile(0.99, sum by (le, protocol, command) (rate(ringlane_request_duration_seconds_bucket~)))",
        )],
    ),
    (
        "Slow calls",
        "ops",
        "Calls that reached the slow log threshold: see the node's /slowlog.",
        &[("{{instance}}", "rate(ringlane_slow_calls_total~)")],
    ),
    (
        "Errors",
        "ops",
        "Error replies sent to clients.",
        &[("{{code}}", "sum by (code) (rate(ringlane_errors_total~))")],
    ),
    (
        "Memory",
        "percentunit",
        "Share of --memory that items and their index use.",
        &[(
            "{{instance}}",
            "(ringlane_chunk_bytes@ + ringlane_index_bytes@) / ringlane_memory_bytes_max@",
        )],
    ),
    ("Items", "short", "Live items, including replicas.", &[("{{instance}}", "ringlane_items@")]),
    (
        "Evictions and expirations",
        "ops",
        "Items evicted to free memory, and items that expired.",
        &[
            ("evicted", "sum(rate(ringlane_evictions_total~))"),
            ("expired", "sum(rate(ringlane_reclaimed_total~))"),
        ],
    ),
    (
        "Busiest core",
        "percentunit",
        "Utilization of the busiest core of each node.",
        &[("{{instance}}", "max by (instance) (rate(ringlane_core_busy_seconds_total~))")],
    ),
    (
        "Connections",
        "short",
        "Open client connections.",
        &[("{{instance}}", "ringlane_connections@")],
    ),
    (
        "Client traffic",
        "Bps",
        "Bytes from and to clients.",
        &[
            ("received", "sum(rate(ringlane_bytes_read_total~))"),
            ("sent", "sum(rate(ringlane_bytes_written_total~))"),
        ],
    ),
    (
        "Members",
        "short",
        "Cluster members by state: the highest count that any node reports.",
        &[("{{state}}", "max by (state) (ringlane_cluster_members@)")],
    ),
    (
        "Replication lag",
        "s",
        "Age of the oldest hint on a node, or how long one of its followers has been behind.",
        &[("{{instance}}", "ringlane_cluster_replication_lag_seconds@")],
    ),
    (
        "Failed cluster requests",
        "ops",
        "Too few replicas replied, the outcome is unknown, or the node was busy.",
        &[
            ("no quorum", "sum(rate(ringlane_cluster_quorum_failures_total~))"),
            ("uncertain", "sum(rate(ringlane_cluster_uncertain_total~))"),
            ("busy", "sum(rate(ringlane_cluster_busy_total~))"),
        ],
    ),
];

const COLUMNS: usize = 3;

/// The queries of all panels, as Grafana has them.
pub fn queries() -> impl Iterator<Item = String> {
    PANELS.iter().flat_map(|(.., queries)| queries.iter().map(|(_, query)| expanded(query)))
}

fn expanded(query: &str) -> String {
    query.replace('~', "@[$__rate_interval]").replace('@', "{instance=~\"$instance\"}")
}

fn source() -> Value {
    json!({ "type": "prometheus", "uid": "${datasource}" })
}

fn panel((at, (title, unit, description, queries)): (usize, &Panel)) -> Value {
    let targets = queries.iter().zip('A'..).map(|((legend, query), name)| {
        json!({ "refId": name, "legendFormat": legend, "expr": expanded(query) })
    });
    json!({
        "id": at + 1,
        "type": "timeseries",
        "title": title,
        "description": description,
        "gridPos": { "x": 8 * (at % COLUMNS), "y": 8 * (at / COLUMNS), "w": 8, "h": 8 },
        "datasource": source(),
        "fieldConfig": { "defaults": { "unit": unit, "min": 0 }, "overrides": [] },
        "targets": targets.collect::<Vec<_>>(),
    })
}

#[test]
fn the_dashboard_is_what_its_table_makes() {
    let dashboard = json!({
        "uid": "ringlane",
        "title": "Ringlane",
        "description": "Generated by tests/server/admin/dashboard.rs.",
        "schemaVersion": 39,
        "refresh": "30s",
        "graphTooltip": 1,
        "time": { "from": "now-1h", "to": "now" },
        "templating": { "list": [
            { "name": "datasource", "label": "Data source", "type": "datasource", "query": "prometheus" },
            {
                "name": "instance", "label": "Node", "type": "query", "refresh": 2,
                "datasource": source(),
                "query": "label_values(ringlane_info, instance)",
                "multi": true, "includeAll": true, "allValue": ".+",
                "current": { "text": "All", "value": "$__all" },
            },
        ]},
        "panels": PANELS.iter().enumerate().map(panel).collect::<Vec<_>>(),
    });
    let (path, text) =
        (super::monitoring::folder().join("dashboard.json"), format!("{dashboard:#}\n"));
    if std::env::var_os("RINGLANE_RENEW").is_some() {
        std::fs::write(&path, &text).expect("it can be written");
    }
    assert!(
        std::fs::read_to_string(path).expect("it is there") == text,
        "run this with RINGLANE_RENEW=1"
    );
}
