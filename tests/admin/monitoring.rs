//! The alerts and the dashboard of `tuning/monitoring`, against the real `/metrics` and Prometheus' own tool.
//!
//! Without `promtool` its part is skipped aloud, except where the environment says `RINGLANE_CLIENTS=required`.

use std::collections::BTreeSet;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::{Value, json};

use super::Node;
use super::authority::Authority;
use super::live::free_port;

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tuning/monitoring")
}

fn read(name: &str) -> String {
    fs::read_to_string(folder().join(name)).expect(name)
}

/// `/metrics` of a node that has every family: it is in a cluster, has a certificate and has answered an error.
fn all_metrics() -> String {
    let authority = Authority::new();
    let (pem, tls_port) = (authority.issue("node"), free_port().to_string());
    let link = format!("127.0.0.1:{}", free_port());
    let tls = ["--tls-port", &tls_port, "--tls-cert", &pem, "--tls-key", &pem];
    let node = Node::start_with(&[&tls[..], &["--cluster-listen", &link]].concat());
    node.server.wait_for("a cluster", |_| node.metrics().contains_key("ringlane_cluster_epoch"));
    assert_eq!(node.server.connect().ask("nonsense"), "ERROR");
    node.page("/metrics").1
}

/// Runs `promtool` in the folder and demands success.
fn promtool(arguments: &[&str], input: &str) {
    let mut command = Command::new("promtool");
    command.args(arguments).current_dir(folder());
    let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let is_required = std::env::var("RINGLANE_CLIENTS").is_ok_and(|value| value == "required");
    let mut child = match child {
        Ok(child) => child,
        Err(error) if is_required => panic!("promtool does not start: {error}"),
        // Past the harness, which keeps to itself what a test that passes has printed.
        Err(_) => return writeln!(std::io::stderr(), "SKIPPED: no promtool").expect("stderr"),
    };
    child.stdin.take().expect("piped").write_all(input.as_bytes()).expect("it reads its input");
    let output = child.wait_with_output().expect("it ends");
    let said = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&said));
}

#[test]
fn the_server_has_every_metric_that_alerts_and_dashboard_name_and_prometheus_likes_them() {
    let metrics = all_metrics();
    let samples: BTreeSet<_> =
        metrics.lines().filter_map(|it| it.split(['{', ' ']).next()).collect();
    for file in ["rules.yml", "dashboard.json"] {
        let text = read(file);
        let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
        let named: BTreeSet<_> = words.filter(|word| word.starts_with("ringlane_")).collect();
        assert!(named.len() > 10, "{file} names only {named:?}");
        let missing: Vec<_> = named.difference(&samples).collect();
        assert!(missing.is_empty(), "{file} names {missing:?}");
    }
    let rules = read("rules.yml");
    for label in ["le=\"0.00512\"", "state=\"dead\""] {
        assert!(rules.contains(label) && metrics.contains(label), "{label}");
    }
    promtool(&["check", "metrics"], &metrics);
}

#[test]
fn each_alert_fires_beyond_its_threshold_and_not_within_it() {
    let (rules, cases) = (read("rules.yml"), read("rules.test.yml"));
    for alert in rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")) {
        assert!(cases.contains(&format!("alertname: {alert}\n")), "{alert} has no case");
    }
    promtool(&["check", "config", "prometheus.yml"], "");
    promtool(&["test", "rules", "rules.test.yml"], "");
}

#[test]
fn prometheus_understands_every_query_of_the_dashboard() {
    let dashboard: Value = serde_json::from_str(&read("dashboard.json")).expect("JSON");
    let panels = dashboard["panels"].as_array().expect("panels");
    let targets = panels.iter().flat_map(|panel| panel["targets"].as_array().expect("queries"));
    let rules = targets.enumerate().map(|(number, target)| {
        let query = target["expr"].as_str().expect("a query").replace("$__rate_interval", "1m");
        json!({ "record": format!("query_{number}"), "expr": query })
    });
    // JSON is YAML.
    let file = json!({ "groups": [{ "name": "dashboard", "rules": rules.collect::<Vec<_>>() }] });
    promtool(&["check", "rules", "/dev/stdin"], &file.to_string());
}
