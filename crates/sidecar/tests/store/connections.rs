//! PgBouncer, `sslmode` and the `PG*` variables.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::process::Command;

use ringlane_harness::authority::Authority;
use ringlane_harness::postgresql::Postgresql;
use ringlane_harness::{Process, free_port, has_tool, private_file, require, resp};

use crate::setup::{File, TABLES, drain, node, set_all, wait_for_rows, while_locked};

/// Starts PgBouncer in transaction mode, and returns it with its URL.
pub fn pgbouncer(database: &Postgresql, settings: &str) -> Option<(Process, String)> {
    let program = ["pgbouncer", "/usr/sbin/pgbouncer"].into_iter().find(|it| has_tool(it))?;
    let (port, target) = (free_port(), database.query("SHOW port"));
    let text = format!(
        "[databases]\npostgres = host=127.0.0.1 port={target} user=postgres\n[pgbouncer]\n\
         listen_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\nauth_type = any\n\
         pool_mode = transaction\n{settings}\n"
    );
    let (file, mut command) = (private_file("pgbouncer.ini", &text), Command::new(program));
    if fs::metadata(&file).unwrap().uid() == 0 {
        command.args(["-u", "postgres"]);
    }
    let mut process = Process::spawn(command.arg(file));
    process.wait_for_log("process up");
    Some((process, format!("postgresql://postgres@127.0.0.1:{port}/postgres")))
}

#[test]
fn pgbouncer_in_transaction_mode_works_and_its_sessions_stay_unchanged() {
    require!(has_tool("psql"), "psql");
    let (database, node) = (require!(Postgresql::start(), "PostgreSQL"), node(&[]));
    // The driver prepares statements of its own to look up such a type.
    database.query(
        "CREATE TYPE mood AS ENUM ('good'); CREATE TABLE moods (id int, mood mood);
         INSERT INTO moods SELECT generate_series(0, 19), 'good'",
    );
    let rest = format!(
        "{TABLES}[prefixes.'t:m']\nstrip-prefix = true
         load = \"SELECT mood || current_setting('statement_timeout') FROM moods WHERE id = $1\"
         store = 'UPDATE moods SET mood = $2 WHERE id = $1'
         delete = 'DELETE FROM moods WHERE id = $1'"
    );
    for (round, settings) in [("refused", ""), ("dropped", "ignore_startup_parameters = options")] {
        let settings = format!("default_pool_size = 3\nserver_round_robin = 1\n{settings}");
        let (_pooler, url) = require!(pgbouncer(&database, &settings), "PgBouncer");
        let file = File::new("pooler", node.address(), &url, &rest).create_tables();
        let (mut sidecar, mut client) = (file.serve(&[]), node.connect());
        set_all(&node, (0..20).map(|n| format!("t:m{n}")), "good");
        assert!(client.ask("SET t:m0 bad").contains("22P02"));
        while_locked(&database, "DELETE FROM behind WHERE key = 'b:0'", || {
            set_all(&node, (0..20).flat_map(|n| [format!("b:{n}"), format!("t:{n}")]), round);
            let others = format!("SELECT count(*) >= 19 FROM behind WHERE value = '{round}'");
            wait_for_rows(&database, &others, "t");
        });
        drain(&node);
        let keys = (0..20).flat_map(|n| [format!("t:mx{n}"), format!("t:m{n}"), format!("b:{n}")]);
        client.send(&keys.flat_map(|key| resp::command(&["GET", &key])).collect::<Vec<_>>());
        for _ in 0..20 {
            assert!(client.line().contains("22P02"));
            assert_eq!([(); 4].map(|()| client.line()), ["$6", "good5s", "$7", round]);
        }
        let left = "SELECT name FROM pg_prepared_statements UNION \
                    SELECT name FROM pg_settings WHERE name ~ 'timeout' AND source = 'session'";
        let mut psql = Command::new("psql");
        let output = psql.args(["-XAt", &url]).args(["-c", left].repeat(3)).output().unwrap();
        assert!(output.status.success() && output.stdout.is_empty(), "{output:?}");
        sidecar.signal("TERM");
        sidecar.wait();
        let log = sidecar.log();
        assert!(log.contains("pooler") && !log.contains("unavailable"), "{log}");
    }
}

/// Completes a URL so that it reaches only the test's server, whatever the variables say.
fn pinned_url(rest: &str, port: &str) -> String {
    let separator = if rest.contains('?') { '&' } else { '?' };
    let address = if rest.contains("hostaddr=") { "" } else { "&hostaddr=127.0.0.1" };
    format!("postgresql://{rest}{separator}port={port}{address}")
}

#[test]
fn sslmode_and_the_variables_of_libpq_select_the_connection() {
    let (mut database, authority) = (require!(Postgresql::start(), "PostgreSQL"), Authority::new());
    database.query(
        "CREATE USER tls SUPERUSER; CREATE USER plain SUPERUSER; CREATE USER \"cn-app\" SUPERUSER;
         CREATE USER secret SUPERUSER PASSWORD 'hunter2'",
    );
    let (ca, identity, other) = (authority.file(), authority.issue("app"), Authority::new());
    database.write_file("server.pem", &fs::read_to_string(authority.issue("db")).unwrap());
    database.write_file("ca.pem", &fs::read_to_string(&ca).unwrap());
    database.write_file(
        "postgresql.auto.conf",
        "ssl = on\nssl_cert_file = 'server.pem'\nssl_key_file = 'server.pem'\n\
         ssl_ca_file = 'ca.pem'\n",
    );
    database.write_file(
        "pg_hba.conf",
        "host all postgres all trust\nhostssl all tls all trust\nhostnossl all plain all trust\n\
         hostssl all cn-app all cert\nhost all secret all password\n",
    );
    database.restart();
    let (port, other_ca) = (database.query("SHOW port"), other.file());
    let passwords = authority.write("pgpass", &format!("127.0.0.1:{port}:*:secret:hunter2"));
    let base = [
        ("PGHOST", "127.0.0.1"),
        ("PGDATABASE", "postgres"),
        ("PGUSER", "postgres"),
        ("PGSSLROOTCERT", &ca),
    ];
    let (verified, untrusted) = (("PGSSLMODE", "verify-full"), ("PGSSLROOTCERT", &other_ca[..]));
    let (no_root, connected) = (("PGSSLROOTCERT", ""), "the tables exist");
    for (url, variables, expected) in [
        ("tls@", &[][..], connected),
        ("tls@127.0.0.1?sslmode=allow", &[], connected),
        ("tls@?sslmode=disable", &[verified], "no encryption"),
        ("plain@", &[], "is not encrypted"),
        ("plain@", &[verified], "ERROR] database: no pg_hba.conf entry"),
        ("tls@", &[no_root], connected),
        ("tls@?sslmode=prefer", &[no_root], connected),
        ("tls@", &[no_root, ("PGSSLMODE", "require")], connected),
        ("tls@?sslmode=require", &[no_root], "ERROR] database: "),
        ("tls@", &[no_root, ("PGSSLMODE", "verify-ca")], "ERROR] database: "),
        ("tls@", &[untrusted, ("PGSSLMODE", "require")], "ERROR] database: error performing TLS"),
        ("tls@wrong?hostaddr=127.0.0.1&sslmode=verify-ca", &[], connected),
        ("", &[untrusted], "is not encrypted"),
        ("", &[untrusted, ("PGSSLMODE", "prefer")], "is not encrypted"),
        ("?sslmode=prefer", &[untrusted], "ERROR] database: error performing TLS"),
        ("tls@?sslmode=prefer", &[], connected),
        ("", &[untrusted, verified], "ERROR] database: error performing TLS"),
        ("?sslmode=require", &[untrusted], "ERROR] database: error performing TLS"),
        (&format!("tls@?sslmode=verify-ca&sslrootcert={ca}"), &[untrusted], connected),
        ("?host=wrong,db&hostaddr=127.0.0.1,127.0.0.1", &[verified], connected),
        ("wrong?hostaddr=127.0.0.1", &[verified], "not valid for name"),
        ("", &[verified, ("PGHOST", "wrong")], "not valid for name"),
        ("cn-app@", &[("PGSSLCERT", &identity), ("PGSSLKEY", &identity)], connected),
        ("secret@", &[("PGPASSFILE", &passwords)], connected),
        ("secret@", &[("PGPASSFILE", &passwords), ("PGPASSWORD", "hunter3")], "28P01"),
        ("", &[("PGOPTIONS", "-c default_transaction_read_only=on")], "25006"),
        ("", &[("PGSSLMODE", "on")], "sslmode must be"),
        ("", &[("PGSSLCRL", "list")], "PGSSLCRL is not supported"),
    ] {
        // Creating tables needs no node.
        let file = File::new("libpq", "127.0.0.1", &pinned_url(url, &port), TABLES);
        let mut sidecar = file.spawn_with(&["--create-tables"], &[&base, variables].concat());
        sidecar.wait();
        // PostgreSQL 13 has other words for it.
        let log = sidecar.log().replace("SSL off", "no encryption");
        assert!(log.contains(expected), "{url} {variables:?}: {log}");
        assert!(!log.contains("hunter") && !log.contains("pooler"), "{log}");
    }
}

#[test]
fn a_self_signed_certificate_is_trusted_only_if_it_is_named() {
    require!(has_tool("openssl"), "openssl");
    let mut database = require!(Postgresql::start(), "PostgreSQL");
    let request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout - \
                   -subj /CN=db -addext subjectAltName=DNS:db -addext basicConstraints=CA:TRUE";
    let [own, other] = ["own", "other"].map(|name| {
        let pem = Command::new("openssl").args(request.split(' ')).output().unwrap().stdout;
        private_file(&format!("self-signed-{name}.pem"), str::from_utf8(&pem).unwrap())
    });
    database.write_file("server.pem", &fs::read_to_string(&own).unwrap());
    let settings = "ssl = on\nssl_cert_file = 'server.pem'\nssl_key_file = 'server.pem'\n";
    database.write_file("postgresql.auto.conf", settings);
    database.restart();
    let port = database.query("SHOW port");
    for (host, root, is_trusted) in
        [("db", &own, true), ("wrong", &own, false), ("db", &other, false)]
    {
        let url = format!("postgres@{host}?sslmode=verify-full&sslrootcert={}", root.display());
        let file = File::new("self-signed", "127.0.0.1", &pinned_url(&url, &port), TABLES);
        let mut sidecar = file.spawn(&["--create-tables"]);
        assert_eq!(sidecar.wait().success(), is_trusted, "{url}: {}", sidecar.log());
    }
}
