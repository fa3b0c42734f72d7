//! Tests the alerts and the dashboard in `tuning/monitoring` against the real `/metrics` and a real
//! Prometheus.

use std::collections::BTreeSet;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use ringlane_harness::authority::Authority;
use ringlane_harness::resp::command;
use ringlane_harness::{Client, Process, free_port, has_tool, require};
use serde_json::Value;

use super::Node;
use crate::lifecycle::scratch;
use crate::snapshots::text;

pub fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tuning/monitoring")
}

fn read(name: &str) -> String {
    fs::read_to_string(folder().join(name)).expect(name)
}

/// Starts a node that exports every metric family: it is in a cluster, has a certificate and a log,
/// and has returned an error.
fn full_node() -> Node {
    let authority = Authority::new();
    let (pem, tls_port) = (authority.issue("node"), free_port().to_string());
    let link = format!("127.0.0.1:{}", free_port());
    let tls = ["--tls-port", &tls_port, "--tls-cert", &pem, "--tls-key", &pem];
    let data = scratch(&format!("monitoring-{tls_port}"));
    let others = ["--cluster-listen", &link, "--log-dir", text(&data)];
    let node = Node::start_with(&[&tls[..], &others].concat());
    node.server.wait_for("a cluster", |_| node.metrics().contains_key("ringlane_cluster_epoch"));
    assert_eq!(node.server.connect().ask("nonsense"), "ERROR");
    node
}

/// A real Prometheus that scrapes a node and evaluates the rules; ended when dropped.
struct Prometheus {
    process: Process,
    port: u16,
    folder: PathBuf,
}

impl Prometheus {
    fn scraping(node: &Node) -> Option<Self> {
        require!(has_tool("prometheus"), "prometheus");
        let port = free_port();
        let own = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("prometheus-{port}"));
        fs::create_dir_all(&own).expect("a folder");
        fs::copy(folder().join("rules.yml"), own.join("rules.yml")).expect("the rules");
        let config = read("prometheus.yml").replace("15s", "500ms").replace("# params", "params");
        fs::write(own.join("prometheus.yml"), config.replace("9150", &node.admin.to_string()))
            .expect("the configuration");
        let mut command = Command::new("prometheus");
        command
            .current_dir(&own)
            .args(["--config.file=prometheus.yml", "--storage.tsdb.path=data"]);
        command.arg(format!("--web.listen-address=127.0.0.1:{port}"));
        Some(Self { process: Process::spawn(&mut command), port, folder: own })
    }

    /// Returns the data of a Prometheus API response, or null while Prometheus is starting.
    fn ask(&self, path: &str) -> Value {
        let Ok(socket) = std::net::TcpStream::connect(("127.0.0.1", self.port)) else {
            return Value::Null;
        };
        let mut client = Client::new(socket);
        // This version has no chunks.
        client.send(format!("GET /api/v1/{path} HTTP/1.0\r\n\r\n").as_bytes());
        let reply = String::from_utf8(client.rest()).expect("text");
        let body = reply.split_once("\r\n\r\n").map_or("", |(_, body)| body);
        serde_json::from_str::<Value>(body).unwrap_or_default()["data"].take()
    }

    /// The value of the first series that a query finds.
    fn value(&self, query: &str) -> Option<f64> {
        let encoded: String = query.bytes().map(|byte| format!("%{byte:02X}")).collect();
        self.ask(&format!("query?query={encoded}"))["result"][0]["value"][1].as_str()?.parse().ok()
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        if self.process.exit_status().is_none() {
            self.process.signal("KILL");
            self.process.wait();
        }
        let _ = fs::remove_dir_all(&self.folder);
    }
}

/// Runs `promtool` in the folder and demands success.
fn promtool(arguments: &[&str], input: &str) {
    let mut command = Command::new("promtool");
    command.args(arguments).current_dir(folder());
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = require!(command.spawn(), "promtool");
    child.stdin.take().expect("piped").write_all(input.as_bytes()).expect("it reads its input");
    let output = child.wait_with_output().expect("it ends");
    let said = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&said));
}

#[test]
fn the_server_has_every_metric_that_alerts_and_dashboard_name_and_prometheus_likes_them() {
    let metrics = full_node().page("/metrics").1;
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
    let selectors = rules.split("ringlane_").skip(1).filter_map(|rest| {
        let (name, labels) = rest.split_once('}')?.0.split_once('{')?;
        (!name.contains([' ', '['])).then_some((format!("ringlane_{name}{{"), labels))
    });
    let selectors = Vec::from_iter(selectors);
    assert!(selectors.len() > 10, "{selectors:?}");
    for (name, labels) in selectors {
        let is_selected = |line: &str| line.starts_with(&name) && line.contains(labels);
        assert!(metrics.lines().any(is_selected), "no series {name}{labels}}}");
    }
    promtool(&["check", "metrics"], &metrics);
}

#[test]
fn each_alert_fires_beyond_its_threshold_and_not_within_it() {
    let (rules, cases) = (read("rules.yml"), read("rules.test.yml"));
    let manual = read("../../docs/monitoring.md");
    for alert in rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")) {
        let heading = format!("{alert}\n");
        let mut own = cases.split("- alertname: ").filter(|case| case.starts_with(&heading));
        assert!(own.any(|case| case.contains("- exp_labels:")), "no case makes {alert} fire");
        assert!(manual.contains(&format!("| `{alert}` |")), "the manual lacks {alert}");
    }
    promtool(&["check", "config", "prometheus.yml"], "");
    promtool(&["test", "rules", "rules.test.yml"], "");
}

#[test]
fn a_real_prometheus_has_data_for_every_query_of_the_dashboard_and_sees_the_node_go_down() {
    let node = full_node();
    let Some(prometheus) = Prometheus::scraping(&node) else { return };
    let mut client = node.server.connect();
    for query in super::dashboard::queries() {
        let query = query.replace("$__rate_interval", "1m").replace("$instance", ".+");
        node.server.wait_for(&query, |_| {
            let mut client = node.server.connect();
            client.store("key", b"value");
            client.fetch("key").and(prometheus.value(&query)).is_some_and(f64::is_finite)
        });
    }
    assert_eq!(client.stats()["curr_items"], "1");
    for query in ["memcached_current_items", "redis_db_keys{db=\"db0\"}"] {
        node.server.wait_for(query, |_| prometheus.value(query) == Some(1.0));
    }
    let is_down = || prometheus.value("ALERTS{alertname=\"RinglaneNodeDown\"}").is_some();
    assert!(!is_down());
    node.server.signal("STOP");
    node.server.wait_for("an alert", |_| is_down());
}

#[test]
fn the_names_of_the_exporters_are_there_for_those_who_ask() {
    let node = Node::start();
    let (mut text, mut redis) = (node.server.connect(), node.server.connect());
    text.store("key", b"value");
    assert!(text.fetch("key").is_some() && text.fetch("nothing").is_none());
    for words in ["SELECT 3", "SET a 1 EX 100", "SET b 1 EX 100", "SET c 1", "SET b 2"] {
        redis.send(&command(&words.split(' ').collect::<Vec<_>>()));
        assert_eq!(redis.line(), "+OK");
    }
    let page = node.page("/metrics?aliases=memcached,redis").1;
    for sample in [
        "memcached_current_items 4",
        "memcached_commands_total{command=\"get\",status=\"miss\"} 1",
        "redis_keyspace_hits_total 1",
        "redis_commands_total{cmd=\"set\"} 4",
        "redis_db_keys{db=\"db3\"} 3",
        "redis_db_keys_expiring{db=\"db3\"} 1",
        "redis_db_keys_expiring{db=\"db0\"} 0",
    ] {
        assert!(page.lines().any(|line| line == sample), "{sample}");
    }
    let named = |line: &str| Some(line.strip_prefix("# TYPE ")?.split(' ').next()?.to_owned());
    for alias in page.lines().filter_map(named).filter(|name| !name.starts_with("ringlane_")) {
        assert!(page.contains(&format!("\n{alias}")), "{alias} has no sample");
    }
    promtool(&["check", "metrics"], &page);
    assert!(!node.page("/metrics?aliases=redis").1.contains("\nmemcached_"));
    assert!(!node.page("/metrics").1.contains("\nredis_"));
    assert_eq!(node.page("/metrics?aliases=valkey").0, "HTTP/1.1 400 Bad Request");
}
