//! Judges the settings and users of a running server, as `ringlane init --from` does those of a file.

use std::io;
use std::net::IpAddr;
use std::path::Path;

use super::report::{Report, Topic};
use super::server::Server;
use crate::redis::conf::{Conf, Directive, Machine};
use crate::redis::translation::{Choices, Finding, Verdict, translate, usual_name};

/// What blocks a single node, but not the set-up that is proposed for it.
const OF_SET_UP: [&str; 3] = ["replicaof", "min-replicas-to-write", "cluster-enabled"];
/// The findings that depend on whether the user `default` has a password.
const OF_LOGINS: [&str; 2] = ["bind", "protected-mode"];

/// The server's host, whose files are out of reach.
struct OtherMachine;

impl Machine for OtherMachine {
    fn read(&self, _: &Path) -> Result<Vec<u8>, String> {
        Err("is on the server's host".into())
    }

    fn list(&self, _: &Path) -> Result<Vec<String>, String> {
        Err("is on the server's host".into())
    }

    fn has_address(&self, _: IpAddr) -> bool {
        true
    }
}

pub(super) fn judge(server: &mut Server<'_>, report: &mut Report) -> io::Result<()> {
    let place = server.port.to_string();
    let mut directives = Vec::new();
    let mut add = |name: String, values| {
        directives.push(Directive { place: place.clone(), name, values });
    };
    match server.ask(&[b"CONFIG", b"GET", b"*"])? {
        Ok(reply) => {
            let pairs = reply.list().as_chunks::<2>().0.iter();
            if !pairs.clone().any(|pair| pair[0].bytes() == b"port") {
                report.not_checked(Topic::Setting, "some", "CONFIG GET shows only a selection");
            }
            // ACL LIST shows what these two have led to.
            for pair in pairs.filter(|it| !matches!(it[0].bytes(), b"requirepass" | b"aclfile")) {
                add(pair[0].text().to_ascii_lowercase(), vec![pair[1].bytes().into()]);
            }
        }
        Err(why) => report.not_checked(Topic::Setting, "all", &why),
    }
    let users = server.ask(&[b"ACL", b"LIST"])?;
    for line in users.iter().flat_map(|it| it.list()) {
        let words = line.bytes().split(|&byte| byte == b' ').skip(1);
        add("user".into(), words.map(Vec::from).collect());
    }
    if let Err(why) = &users {
        report.not_checked(Topic::Setting, "users", why);
    }
    server.disconnect();
    // The server lists them in an order that changes with each start.
    directives.sort_by(|a, b| a.name.cmp(&b.name));
    let conf = Conf { directives, directory: "/".into(), includes: Vec::new() };
    let memory_bytes = report.set_up.as_ref().and_then(|it| it.memory_bytes);
    match translate(&conf, &Choices { memory_bytes, data_dir: None }, &OtherMachine) {
        Ok(mut translation) => {
            // The others are defaults that stand in for what the server has not shown.
            translation.findings.retain(|it| it.place == place);
            translation.findings.retain(|it| users.is_ok() || !OF_LOGINS.contains(&&*it.name));
            add_findings(&translation.findings, report);
        }
        Err(why) => report.not_checked(Topic::Setting, "all", &why),
    }
    Ok(())
}

fn add_findings(findings: &[Finding], report: &mut Report) {
    let is_cluster = report.set_up.as_ref().is_some_and(|it| it.nodes > 1);
    let mut unknown = Vec::new();
    for Finding { name, verdict, text, is_known, .. } in findings {
        let usual = usual_name(name);
        match verdict {
            _ if !is_known => unknown.push(name.as_str()),
            Verdict::Irrelevant | Verdict::Translated => {}
            _ if usual == "maxmemory" => {}
            Verdict::Blocking if is_cluster && OF_SET_UP.contains(&usual.as_str()) => {
                report.differs(Topic::Setting, &usual, text);
            }
            Verdict::Blocking => report.blocks(Topic::Setting, name, text),
            Verdict::Differs => report.differs(Topic::Setting, name, text),
        }
    }
    report.settings = report.settings.max(findings.len() - unknown.len());
    if !unknown.is_empty() {
        let text = format!("they belong to a module or a later release: {}", unknown.join(" "));
        report.not_checked(Topic::Setting, "unknown", &text);
    }
}
