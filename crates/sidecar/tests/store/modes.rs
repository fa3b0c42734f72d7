//! Read-through, write-through and write-behind, as clients see them.

use std::net::TcpStream;

use ringlane_harness::{Client, free_port, http, require, resp};

use crate::setup::{File, Setup, TABLES, set_all, wait_for_rows};

/// A client of one of the three protocols.
struct Speaker(&'static str, Client);

impl Speaker {
    fn set(&mut self, key: &str, value: &str) {
        match self.0 {
            "redis" => assert_eq!(self.1.ask(&format!("SET {key} {value}")), "+OK"),
            "memcached" => self.1.store(key, value.as_bytes()),
            _ => assert_eq!(self.http("PUT", key, value).status / 100, 2),
        }
    }

    fn get(&mut self, key: &str) -> Option<String> {
        let value = match self.0 {
            "redis" => (self.1.ask(&format!("GET {key}")) != "$-1").then(|| self.1.line().into()),
            "memcached" => self.1.fetch(key),
            _ => Some(self.http("GET", key, "")).filter(|it| it.status != 404).map(|it| it.body),
        };
        value.map(|value| String::from_utf8(value).unwrap())
    }

    fn delete(&mut self, key: &str) {
        match self.0 {
            "redis" => assert_eq!(self.1.ask(&format!("DEL {key}")), ":1"),
            "memcached" => assert_eq!(self.1.ask(&format!("delete {key}")), "DELETED"),
            _ => assert_eq!(self.http("DELETE", key, "").status / 100, 2),
        }
    }

    fn http(&mut self, method: &str, key: &str, body: &str) -> http::HttpResponse {
        http::ask(&mut self.1, &format!("{method} /cache/{key}"), "", body.as_bytes())
    }
}

#[test]
fn every_protocol_writes_loads_and_deletes_rows_in_both_modes() {
    let port = free_port();
    let flags = ["--http-port", &port.to_string()];
    let setup = require!(Setup::start("protocols", "", TABLES, &flags), "PostgreSQL");
    let http = Client::new(TcpStream::connect(("127.0.0.1", port)).unwrap());
    let clients = [("redis", setup.node.connect()), ("memcached", setup.node.connect())];
    for (protocol, client) in clients.into_iter().chain([("http", http)]) {
        let mut client = Speaker(protocol, client);
        for (prefix, table) in [("t:", "through"), ("b:", "behind")] {
            let key = format!("{prefix}{protocol}");
            // A write-through must have been committed by the time of its reply.
            let row = || {
                if table == "behind" {
                    setup.drain();
                }
                setup.query(&format!("SELECT value, version > 0 FROM {table} WHERE key = '{key}'"))
            };
            assert_eq!(client.get(&key), None, "{key}");
            client.set(&key, "first");
            client.set(&key, "second");
            assert_eq!(row(), "second|t", "{key}");
            setup.drain();
            assert_eq!(client.get(&key).as_deref(), Some("second"), "{key}");
            // The reply depends on the row, which is no longer cached.
            setup.drain();
            client.delete(&key);
            assert_eq!(row(), "|t", "{key}");
            setup.drain();
            assert_eq!(client.get(&key), None, "{key}");
        }
    }
}

#[test]
fn loads_restore_counters_and_client_flags_and_expire_after_an_hour() {
    let setup = require!(Setup::start("loads", "", TABLES, &[]), "PostgreSQL");
    setup.query("INSERT INTO behind VALUES ('b:count', '41'), ('b:name', 'Ada')");
    assert_eq!(setup.redis(&["INCR", "b:count"]), ":42");
    assert_eq!(setup.redis(&["GET", "b:name"]), "Ada");
    let ttl: u32 = setup.redis(&["TTL", "b:name"])[1..].parse().unwrap();
    assert!((3500..=3600).contains(&ttl), "{ttl}");
    let mut client = setup.node.connect();
    assert_eq!(client.ask("set b:flags 4294967295 0 1\r\nx"), "STORED");
    setup.drain();
    assert_eq!(setup.query("SELECT value FROM behind WHERE key = 'b:count'"), "42");
    assert_eq!(client.ask("get b:flags"), "VALUE b:flags 4294967295 1");
}

#[test]
fn many_readers_of_a_cold_key_cause_one_load() {
    let schema = "CREATE SEQUENCE loads;
        CREATE FUNCTION load(text) RETURNS text LANGUAGE sql AS
          $$ SELECT pg_sleep(0.3); SELECT $1 || nextval('loads') $$";
    let rest = format!(
        "{TABLES}[prefixes.'l:']\nload = 'SELECT load($1)'\n\
         store = 'SELECT $1::text'\ndelete = 'SELECT $1::text'"
    );
    let flags = ["--backed", "l:=behind"];
    let setup = require!(Setup::start("one-load", schema, &rest, &flags), "PostgreSQL");
    let mut readers: Vec<_> = (0..50).map(|_| setup.node.connect()).collect();
    readers.iter_mut().for_each(|reader| reader.send(&resp::command(&["GET", "l:cold"])));
    for reader in &mut readers {
        assert_eq!([reader.line(), reader.line()], ["$7", "l:cold1"]);
    }
    assert_eq!(setup.query("SELECT last_value FROM loads"), "1");
}

#[test]
fn a_backlog_is_committed_in_full_batches_without_waiting_for_the_interval() {
    let rest = format!("interval = '1h'\n{TABLES}");
    let mut setup = require!(Setup::start("batches", "", &rest, &[]), "PostgreSQL");
    // With this interval only the push can cause the commit.
    assert_eq!(setup.redis(&["SET", "t:pushed", "1"]), "+OK");
    setup.sidecar.signal("TERM");
    assert!(setup.sidecar.wait().success());
    set_all(&setup.node, (0..5000).map(|number| format!("b:{number}")), "v");
    setup.sidecar = setup.file.serve(&[]);
    setup.drain();
    let commits = "SELECT sum(n), max(n), count(*) FROM \
                   (SELECT count(*) AS n FROM behind GROUP BY xmin::text) AS commits";
    // Each of the two cores has between 2,000 and 3,000 keys.
    assert_eq!(setup.query(commits), "5000|1000|6");
}

#[test]
fn a_slow_batch_delays_neither_write_through_nor_loads_and_is_finished_at_a_stop() {
    let rest = format!("connections = 1\n{TABLES}");
    let mut setup = require!(Setup::start("slow-batch", "", &rest, &[]), "PostgreSQL");
    setup.query("INSERT INTO behind SELECT 'b:row' || n, 'v' FROM generate_series(0, 7) AS n");
    setup.close_gate();
    assert_eq!(setup.redis(&["SET", "b:slow", "v"]), "+OK");
    setup.wait_at_gate();
    // Enough keys to reach the batch's core.
    for number in 0..8 {
        assert_eq!(setup.redis(&["SET", &format!("t:{number}"), "v"]), "+OK");
        assert_eq!(setup.redis(&["GET", &format!("b:row{number}")]), "v");
    }
    let row = "SELECT value FROM behind WHERE key = 'b:slow'";
    assert_eq!(setup.query(row), "");
    setup.sidecar.signal("TERM");
    setup.open_gate();
    assert!(setup.sidecar.wait().success());
    assert_eq!(setup.query(row), "v");
    assert_eq!(setup.redis(&["FLUSHALL"]), "+OK", "the batch has been acknowledged");
}

#[test]
fn a_table_is_added_within_a_backed_prefix_without_a_restart_of_the_node() {
    let section =
        |prefix, table| format!("[prefixes.'{prefix}']\ntable = '{table}'\nvalue-type = 'text'\n");
    let first = section("t:one:", "one") + &section("b:one:", "one");
    let mut setup = require!(Setup::start("nested", "", &first, &[]), "PostgreSQL");
    assert!(setup.redis(&["GET", "t:two:1"]).contains("does not map this prefix"));
    assert_eq!(setup.redis(&["SET", "b:two:1", "early"]), "+OK");

    let second = first + &section("t:two:", "two") + &section("b:two:", "two");
    setup.sidecar.signal("TERM");
    setup.sidecar.wait();
    let file = File::new("nested-more", setup.node.address(), &setup.url(), &second);
    setup.sidecar = file.create_tables().serve(&[]);
    assert_eq!(setup.redis(&["SET", "t:two:1", "late"]), "+OK");
    wait_for_rows(&setup, "SELECT value FROM two ORDER BY key", "early\nlate");
    assert!(!setup.sidecar.log().contains("no node has"), "{}", setup.sidecar.log());
}
