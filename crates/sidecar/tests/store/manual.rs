//! Runs the examples of `docs/backing.md` and `docs/reference/sidecar.md` as written, with the
//! test's port and database.

use std::fs;
use std::path::Path;
use std::process::Command;

use ringlane_harness::postgresql::Postgresql;
use ringlane_harness::{
    Process, binary, free_port, has_tool, repository, require, scratch_dir, wait_for,
};

use crate::setup::{SIDECAR, Setup, TABLES, set_all};

/// The first code block of one language below a heading of a page.
fn block(page: &str, heading: &str, language: &str) -> String {
    let page = fs::read_to_string(repository().join(page)).unwrap();
    let section = page.split_once(&format!("# {heading}\n")).unwrap().1;
    let mut fenced = section.split("```").skip(1).step_by(2);
    fenced.find_map(|block| block.strip_prefix(&format!("{language}\n"))).unwrap().to_owned()
}

fn example(language: &str) -> String {
    block("docs/backing.md", "Write through the cache", language)
}

#[test]
fn the_example_runs_as_written() {
    require!(has_tool("redis-cli") && has_tool("psql"), "redis-cli and psql");
    let (database, port) = (require!(Postgresql::start(), "PostgreSQL"), free_port());
    let shipped =
        fs::read_to_string(repository().join("crates/sidecar/examples/store.toml")).unwrap();
    assert!(shipped.ends_with(&example("toml")));
    let local = |text: &str| {
        let text = text.replace("11211", &port.to_string());
        text.replace("postgresql://app@127.0.0.1:5432/app", &database.url())
    };
    let directory = scratch_dir("store-example");
    fs::write(directory.join("store.toml"), local(&shipped)).unwrap();
    for (program, name) in [(&binary()[..], "ringlane"), (SIDECAR, "ringlane-store")] {
        std::os::unix::fs::symlink(Path::new(program), directory.join(name)).unwrap();
    }
    let shell = |line: &str| {
        let mut command = Command::new("sh");
        command.arg("-c").arg(format!("PATH=.:$PATH; exec {line}")).current_dir(&directory);
        command
    };
    let mut running = Vec::new();
    for line in local(&example("sh")).lines() {
        match line.strip_suffix(" &") {
            Some(line) => running.push(Process::spawn(&mut shell(line))),
            None => assert!(Process::spawn(&mut shell(line)).wait().success(), "{line}"),
        }
    }
    running.last_mut().unwrap().wait_for_log("serving node");
    for step in format!("\n{}", local(&example("console"))).split("\n$ ").skip(1) {
        let (line, expected) = step.split_once('\n').unwrap_or((step, ""));
        let printed = || {
            let output = shell(line).output().unwrap();
            assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
            String::from_utf8(output.stdout).unwrap().trim().to_owned()
        };
        // On a busy machine the batch may take longer than the page waits.
        match line.contains("SELECT") {
            true => wait_for(line, || printed() == expected.trim()),
            false => assert_eq!(printed(), expected.trim(), "{line}"),
        }
    }
}

#[test]
fn the_operators_statements_store_load_and_delete_typed_rows() {
    let schema = "CREATE TABLE stock (id integer PRIMARY KEY, amount integer, version bigint);
                  INSERT INTO stock VALUES (1, 10, 0), (2, 20, 0)";
    let statements = block("docs/reference/sidecar.md", "Your own statements", "toml");
    let rest = format!("{TABLES}{statements}");
    let flags = ["--backed", "stock:=behind"];
    let setup = require!(Setup::start("statements", schema, &rest, &flags), "PostgreSQL");
    assert_eq!(setup.redis(&["DECR", "stock:1"]), ":9");
    assert_eq!(setup.redis(&["GET", "stock:2"]), "20");
    assert_eq!(setup.redis(&["DEL", "stock:2"]), ":1");
    let keys = (100..200).flat_map(|id| [format!("stock:{id}"), format!("b:{id}")]);
    set_all(&setup.node, keys.chain(["stock:1; DROP TABLE stock".into()]), "7");
    assert_eq!(setup.redis(&["SET", "stock:3", "many"]), "+OK");
    setup.drain();
    assert_eq!(setup.query("SELECT id, amount FROM stock WHERE id < 100 ORDER BY 1"), "1|9\n2|");
    assert_eq!(setup.query("SELECT count(*) FROM stock WHERE amount = 7"), "100");
    assert_eq!(setup.query("SELECT count(*) FROM behind"), "100");
    assert_eq!(setup.query("SELECT count(*) FROM ringlane_rejects WHERE error ~ '22P02'"), "2");
    assert_eq!(setup.redis(&["GET", "stock:2"]), "$-1");
    setup.query("UPDATE stock SET version = 9e18 WHERE id = 1");
    assert_eq!(setup.redis(&["SET", "stock:1", "5"]), "+OK");
    wait_for("the row's value", || setup.redis(&["GET", "stock:1"]) == "9");
    assert_eq!(setup.query("SELECT count(*) FROM ringlane_rejects WHERE error ~ 'future'"), "1");
}
