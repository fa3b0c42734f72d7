//! Checks the names that programs read from a running server: commands, statistics, metrics, HTTP
//! routes, and JSON fields with their types.
//!
//! `input/queries.txt` lists the queries.

use std::collections::BTreeMap;
use std::process::Stdio;
use std::thread;
use std::time::{Duration, Instant};

use ringlane_harness::{PATIENCE, http, ringlane};
use serde_json::{Deserializer, Value};

use crate::command_line::run;
use crate::node::{Node, RECORDED_AT, ShiftedClock, connect};
use crate::release::{Facts, Release};
use crate::script::{call, execute, try_call};
use crate::settings_files::Variables;

const SCENES: [&str; 4] = ["standalone", "secured", "cluster", "store"];
/// The user `admin` of `input/users.toml`.
const LOGIN: &str = "Authorization: Bearer admin:admin-password\r\nRinglane-Console: 1";

/// Servers that have seen enough traffic to report most of their statistics.
struct Scene {
    name: &'static str,
    nodes: Vec<Node>,
    variables: Variables,
}

impl Scene {
    fn start(release: &Release, name: &'static str) -> Self {
        let (clock, mut variables) = (ShiftedClock::at(RECORDED_AT), Variables::new(release));
        let flags = |more: &str| {
            let common = "-m 16 --scripts on --prefix-delimiter : --slowlog-log-slower-than 0";
            variables.substitute(&format!("{common} {more}"))
        };
        let nodes = match name {
            "standalone" => {
                vec![Node::start(&clock, 2, &flags("--http-port $PORT1 --log-dir $DIR/data"))]
            }
            "secured" => {
                let more = "--auth-file $USERS --tls-port $PORT2 --tls-cert $CERT";
                vec![Node::start(&clock, 1, &flags(more))]
            }
            "store" => Node::cluster(&clock, |id| {
                let quorums =
                    "--replicas 3 --write-quorum 2 --read-quorum 2 --pinned-databases all";
                flags(&format!("{quorums} --backed b:=behind --follow f: --log-dir $DIR/{id}"))
            }),
            _ => Node::cluster(&clock, |id| {
                let quorums = "--replicas 2 --write-quorum 2 --hot-key-threshold 5";
                flags(&format!("{quorums} --zone {id} --snapshot-dir $DIR/{id}"))
            }),
        };
        if name != "secured" {
            execute(&nodes[0].server, &release.input("small.txt"));
        }
        variables.set("$NODE", nodes[0].server.address().to_string());
        variables.set("$ADMIN", nodes[0].admin.clone());
        Self { name, nodes, variables }
    }

    /// Hits, misses, an error and a hot key.
    fn send_traffic(&self) {
        let mut client = self.nodes[0].server.connect();
        if self.name == "secured" {
            call(&mut client, &["AUTH", "admin", "admin-password"]);
        }
        call(&mut client, &["SET", "hot:key", "value", "EX", "1000"]);
        call(&mut client, &["RPUSH", "hot:list", "element"]);
        call(&mut client, &["GET", "hot:missing"]);
        assert!(try_call(&mut client, &["LLEN", "hot:key"]).is_error());
        (0..50).for_each(|_| drop(call(&mut client, &["GET", "hot:key"])));
        // The shortest window of the rates names a protocol only for ten seconds after a read.
        if self.name == "standalone" {
            self.query("http", "GET /cache/hot:key");
        }
    }

    /// The names in the reply to one line of `input/queries.txt`.
    fn query(&self, kind: &str, query: &str) -> Facts {
        let (server, mut names) = (&self.nodes[0].server, Facts::new());
        let query = &self.variables.substitute(query);
        match kind {
            "stats" => names.extend(
                server
                    .connect()
                    .stats_of(query.trim_start_matches("general"))
                    .keys()
                    .map(|it| without_numbers(it)),
            ),
            "memcached" => {
                let reply = server.connect().ask(&query.replace("\\r\\n", "\r\n"));
                names.extend(reply.split(' ').next().map(without_numbers));
            }
            "redis" => {
                let reply = call(&mut server.connect(), &query.split(' ').collect::<Vec<_>>());
                if query.starts_with("INFO") || query.ends_with("INFO") {
                    info_names(&String::from_utf8_lossy(reply.bytes()), &mut names);
                } else {
                    let step = if query.starts_with("CONFIG") { 2 } else { 1 };
                    let listed = reply.elements().iter().step_by(step);
                    names.extend(listed.map(|it| it.bytes().escape_ascii().to_string()));
                }
            }
            "admin" => self.request(&self.nodes[0].admin, query, &mut names),
            "http" => {
                self.request(&self.variables.substitute("127.0.0.1:$PORT1"), query, &mut names)
            }
            "ringlane" => json_names("", &self.first_value(query), &mut names),
            _ => panic!("unknown kind of query: {kind}"),
        }
        names
    }

    /// `query` is a method, a target and perhaps a body, which is JSON if it starts with a brace.
    fn request(&self, address: &str, query: &str, names: &mut Facts) {
        let words: Vec<_> = query.splitn(3, ' ').collect();
        let body = words.get(2).copied().unwrap_or_default();
        let header = match body {
            _ if self.name == "secured" => LOGIN,
            "json" => "Accept: application/json",
            _ if body.starts_with('{') => "Content-Type: application/json",
            _ => "",
        };
        let body = body.strip_prefix("json").unwrap_or(body).as_bytes();
        let response = http::ask(&mut connect(address), &words[..2].join(" "), header, body);
        names.insert(format!("status {}", response.status));
        let headers =
            response.field_names().filter(|it| it.starts_with("Ringlane") || *it == "ETag");
        names.extend(headers.map(|name| format!("header {name}")));
        if words[1].starts_with("/metrics") {
            metric_names(&String::from_utf8_lossy(&response.body), names);
        } else if response.field("Content-Type") == Some("application/json")
            && words[0] != "HEAD"
            && words[1] != "/openapi.json"
        {
            json_names("", &response.json(), names);
        }
    }

    /// The first JSON value that a subcommand prints. Some subcommands print until they are
    /// stopped, and `monitor` prints only if there is traffic.
    fn first_value(&self, arguments: &str) -> Value {
        let mut command = ringlane();
        command.args(arguments.split(' ')).stdin(Stdio::null()).stdout(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let stdout = child.stdout.take().unwrap();
        let reader = thread::spawn(|| Deserializer::from_reader(stdout).into_iter().next());
        let deadline = Instant::now() + PATIENCE;
        while !reader.is_finished() && Instant::now() < deadline {
            if arguments.starts_with("monitor") {
                self.nodes[0].server.connect().fetch("hot:key");
            }
            thread::sleep(Duration::from_millis(2));
        }
        child.kill().and_then(|()| child.wait()).unwrap();
        let value = reader.join().unwrap().unwrap_or_else(|| panic!("{arguments}: no output"));
        value.unwrap_or_else(|error| panic!("{arguments}: {error}"))
    }

    /// Asks the queries of this scene for which `is_wanted` holds. Each fact is `query: name`.
    fn big_keys(&self, release: &Release, is_wanted: impl Fn(&str) -> bool) -> Facts {
        self.send_traffic();
        let mut facts = Facts::new();
        for line in release.input("queries.txt") {
            let (scenes, query) = line.split_once(' ').unwrap();
            if scenes.split(',').any(|scene| scene == self.name) && is_wanted(query) {
                let (kind, rest) = query.split_once(' ').unwrap();
                facts.extend(self.query(kind, rest).iter().map(|name| format!("{query}: {name}")));
            }
        }
        facts
    }
}

/// Replaces the numbers of cores, slab classes and connections, as in `items:5:age`.
fn without_numbers(name: &str) -> String {
    let parts = name.split(':').map(|part| if part.parse::<u64>().is_ok() { "N" } else { part });
    parts.collect::<Vec<_>>().join(":")
}

/// Section titles, fields, and the parts of fields such as `db0:keys=1,expires=0`.
fn info_names(text: &str, names: &mut Facts) {
    for line in text.lines().filter(|line| !line.is_empty()) {
        let (field, value) = line.split_once(':').unwrap_or((line, ""));
        names.insert(field.into());
        let parts = value.split(',').filter_map(|part| part.split_once('='));
        names.extend(parts.map(|(part, _)| format!("{field} {part}")));
    }
}

/// Each family with its type, and each sample's name with its labels.
fn metric_names(text: &str, names: &mut Facts) {
    for line in text.lines() {
        if let Some(family) = line.strip_prefix("# TYPE ") {
            names.insert(family.into());
        } else if let Some((name, labels)) = line.split_once('{').filter(|_| !line.starts_with('#'))
        {
            let labels = labels.split("\",").filter_map(|label| label.split_once("=\""));
            names.extend(labels.map(|(label, _)| format!("{name}{{{label}}}")));
        }
    }
}

/// The path and type of each field. The type of a null is unknown, so its path stands alone.
fn json_names(path: &str, value: &Value, names: &mut Facts) {
    let kind = match value {
        Value::Null => "",
        Value::Bool(_) => " boolean",
        Value::Number(_) => " number",
        Value::String(_) => " string",
        Value::Array(elements) => {
            elements.iter().for_each(|it| json_names(&format!("{path}[]"), it, names));
            " array"
        }
        Value::Object(fields) => {
            for (name, field) in fields {
                json_names(&format!("{path}.{}", without_numbers(name)), field, names);
            }
            " object"
        }
    };
    let path = if path.is_empty() { "." } else { path };
    names.extend([path.into(), format!("{path}{kind}")]);
}

/// Records the names that each of several runs shows, since a few depend on timing.
#[test]
#[ignore = "writes the records of a release"]
fn record() {
    let release = &ringlane_harness::skip_unless!(Release::to_record(), "RINGLANE_RECORD");
    for name in SCENES {
        let mut counts = BTreeMap::<String, usize>::new();
        for _ in 0..3 {
            let scene = Scene::start(release, name);
            let mut facts = scene.big_keys(release, |_| true);
            thread::sleep(Duration::from_secs(2));
            facts.extend(scene.big_keys(release, |_| true));
            facts.into_iter().for_each(|fact| *counts.entry(fact).or_default() += 1);
        }
        counts.retain(|_, count| *count == 3);
        // A path with a type implies the path alone.
        let has_longer = |fact: &str| {
            let longer = format!("{fact} ");
            counts.range(longer.clone()..).next().is_some_and(|(it, _)| it.starts_with(&longer))
        };
        let facts = counts.keys().filter(|fact| !has_longer(fact)).cloned().collect();
        release.write_facts(&format!("interfaces/{name}.txt"), &facts);
    }
}

/// Some statistics appear only after a while, so queries with missing names are repeated.
fn check(name: &'static str) {
    let file = format!("interfaces/{name}.txt");
    let mut releases = Release::all();
    releases.retain(|release| name != "store" || release.path(&file).exists());
    assert!(!releases.is_empty(), "{file} has not been recorded");
    for release in releases {
        let scene = Scene::start(&release, name);
        let (recorded, mut current) = (release.facts(&file), scene.big_keys(&release, |_| true));
        let deadline = Instant::now() + PATIENCE / 2;
        while !recorded.is_subset(&current) && Instant::now() < deadline {
            thread::sleep(Duration::from_millis(200));
            let missing = &recorded - &current;
            current
                .extend(scene.big_keys(&release, |it| missing.iter().any(|f| f.starts_with(it))));
        }
        release.assert_kept(&file, &current);
    }
}

#[test]
fn the_names_of_a_standalone_node_remain() {
    check("standalone");
}

#[test]
fn the_names_of_a_node_with_users_and_tls_remain() {
    check("secured");
}

#[test]
fn the_names_of_a_cluster_remain() {
    check("cluster");
}

#[test]
fn the_names_of_a_store_remain() {
    check("store");
}

#[test]
fn cluster_ring_prints_place_as_an_alias_of_point() {
    let cluster = ringlane_harness::cluster::Cluster::form(1, &[]);
    let output = run(&format!("cluster ring a b --json --address {}", cluster.nodes[0].address()));
    let keys: Vec<Value> = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(keys.len(), 2);
    for key in keys {
        assert!(key["point"].is_u64() && key["place"] == key["point"], "{key}");
    }
}
