//! Tests JSON documents, Bloom filters, rate limits and deletion by pattern on a real server.

use ringlane_harness::{Client, resp};

use crate::lifecycle::scratch;
use crate::rollback::{exec, run};
use crate::scripting::{reply, start};
use crate::snapshots::{self, text};

fn assert_replies(client: &mut Client, cases: &[(&str, &str)]) {
    for (command, expected) in cases {
        assert_eq!(run(client, command), *expected, "{command}");
    }
}

/// A document of about 1 MB.
fn large_document() -> String {
    let element = |n| format!(r#"{{"n":{n},"text":"{n:076}"}}"#);
    format!("[{}]", Vec::from_iter((0..10_000).map(element)).join(","))
}

fn items(numbers: std::ops::Range<usize>) -> String {
    Vec::from_iter(numbers.map(|number| format!("item{number}"))).join(" ")
}

#[test]
fn replies_have_the_forms_of_each_protocol() {
    let server = start(&[]);
    let client = &mut server.connect();
    assert_replies(
        client,
        &[
            (r#"JSON.SET d $ {"n":1,"f":1.50,"on":true}"#, "+OK"),
            ("JSON.GET d", r#"{"n":1,"f":1.50,"on":true}"#),
            ("JSON.NUMINCRBY d $.n 2", "[3]"),
            ("JSON.NUMINCRBY d .n 2", "5"),
            ("JSON.TOGGLE d .on", "false"),
            ("JSON.MGET d missing $.n", "[5] $-1"),
            ("BF.MADD f a b a", ":1 :1 :0"),
            ("BF.MEXISTS f b c", ":1 :0"),
            ("CL.THROTTLE user 15 30 60", ":0 :16 :15 :-1 :2"),
            ("TYPE d", "+ReJSON-RL"),
            ("TYPE f", "+MBbloom--"),
        ],
    );
    assert!(run(client, "MODULE LIST").contains("name ReJSON"));
    assert!(run(client, "LLEN d").starts_with("-WRONGTYPE"));
    run(client, "HELLO 3");
    assert_replies(client, &[("JSON.NUMINCRBY d $.n 1", ":6"), ("BF.MEXISTS f b c", "#t #f")]);
}

#[test]
fn a_transaction_that_meets_a_limit_leaves_documents_and_filters_as_they_were() {
    let server = start(&["-I", "2m"]);
    let client = &mut server.connect();
    let document = large_document();
    assert_eq!(exec(client, &format!("JSON.SET d $ {document}; BF.ADD f a")), "+OK :1");
    let writes = format!("JSON.DEL d $[5:5000]; JSON.SET d $[0].n 7; BF.MADD f {}", items(0..500));
    assert!(exec(client, &format!("{writes}; SETBIT bits 99999999 1")).starts_with("-ERR string"));
    assert!(run(client, "JSON.GET d") == document);
    assert_eq!(exec(client, "BF.CARD f; BF.EXISTS f item7"), ":1 :0");
    assert!(run(client, "JSON.MSET d $[0].n 7 missing $.a 1").starts_with("-ERR"));
    assert_eq!(run(client, "EVAL return(redis.call('JSON.GET',KEYS[1],'$[0].n')) 1 d"), "[0]");
}

#[test]
fn a_filter_keeps_its_rate_as_it_grows_and_its_items_in_a_dump() {
    let server = start(&[]);
    let client = &mut server.connect();
    assert_eq!(run(client, "BF.RESERVE f 0.01 1000"), "+OK");
    run(client, &format!("BF.MADD f {}", items(0..20_000)));
    client.send(&resp::command(&["DUMP", "f"]));
    let bytes: usize = client.line()[1..].parse().expect("a length");
    let payload = client.take(bytes + 2);
    client.send(&resp::command(&[b"RESTORE", &b"copy"[..], b"0", &payload[..bytes]]));
    assert_eq!(reply(client), "+OK");
    let mut found = |numbers| run(client, &format!("BF.MEXISTS copy {}", items(numbers)));
    assert!(!found(0..20_000).contains(":0"));
    let false_positives = found(20_000..70_000).matches(":1").count();
    assert!((1..=500).contains(&false_positives), "{false_positives} of 50,000");
}

#[test]
fn documents_pass_through_an_rdb_file_and_filters_are_named_as_left_out() {
    let [source, target] = ["json-export", "json-import"].map(scratch);
    let server = snapshots::start(&source, &["-I", "2m"]);
    let document = large_document();
    let commands = format!("JSON.SET d $ {document}; BF.ADD the-filter a");
    assert_eq!(exec(&mut server.connect(), &commands), "+OK :1");
    assert_eq!(run(&mut server.connect(), "SAVE"), "+OK");
    let file = source.join("dump.rdb");
    let convert = |verb, directory: &std::path::Path| {
        let directory = directory.join("snapshots");
        snapshots::run(&["snapshot", verb, text(&directory), "--rdb", text(&file)]).1
    };
    let said = convert("export", &source);
    assert!(said.contains("the-filter"), "{said}");
    assert!(convert("import", &target).contains("1 stored"));
    let server = snapshots::start(&target, &["-I", "2m"]);
    assert!(run(&mut server.connect(), "JSON.GET d") == document);
}

#[test]
fn rm_is_refused_in_transactions_and_scripts() {
    let server = start(&[]);
    let client = &mut server.connect();
    assert_replies(client, &[("SET key 1", "+OK"), ("MULTI", "+OK")]);
    assert_eq!(run(client, "RM 0"), "-ERR Command not allowed inside a transaction");
    assert!(run(client, "EXEC").starts_with("-EXECABORT"));
    assert!(run(client, "EVAL return(redis.pcall('RM',0)) 0").contains("not allowed"));
    assert_eq!(run(client, "EXISTS key"), ":1");
}

#[test]
fn rm_works_without_a_reply_and_within_the_limit_of_arguments() {
    let server = start(&["--max-arguments", "100"]);
    let client = &mut server.connect();
    run(client, "SET key 1");
    client.send(b"CLIENT REPLY SKIP\r\nRM 0 COUNT 1000\r\n");
    assert_eq!(run(client, "DBSIZE"), ":0");
    (0..500).for_each(|key| _ = run(client, &format!("SET {key} 1")));
    let words = ["delete", "--match", "*", "--address", &server.address().to_string()];
    assert!(snapshots::run(&words).1.contains("deleted 500 keys"));
}

#[test]
fn delete_does_not_go_on_as_the_default_user_after_a_refused_login() {
    let server = start(&[]);
    let client = &mut server.connect();
    assert_replies(
        client,
        &[("SET key 1", "+OK"), ("ACL SETUSER app on >right +@all ~app:*", "+OK")],
    );
    let login = crate::lifecycle::scratch("delete-login").join("login");
    std::fs::write(&login, "app:wrong").unwrap();
    std::fs::set_permissions(&login, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
    let address = server.address().to_string();
    let words =
        ["delete", "--match", "*", "--address", &address, "--login-file", snapshots::text(&login)];
    let (code, said) = snapshots::run(&words);
    assert!(code == Some(1) && said.contains("WRONGPASS"), "{said}");
    assert_eq!(run(client, "EXISTS key"), ":1");
}
