//! Tests scripts in a cluster: the coordinator of their keys runs them, and the replicas receive
//! their effects.

use ringlane_harness::cluster::{Cluster, Node};
use ringlane_harness::{Client, resp, wait_for};
use ringlane_protocol::resp::RespCommand;
use ringlane_types::command::Categories;

use crate::THREE_COPIES;
use crate::transactions::say;

/// Words are separated by spaces, so those of Lua are by tabs.
pub fn run(client: &mut Client, command: &str, text: &str, rest: &str) -> Vec<String> {
    say(client, &[format!("{command} {} {rest}", text.replace(' ', "\t")).trim_end()])
}

#[test]
fn any_node_runs_scripts_and_all_replicas_hold_their_effects() {
    let flags = [&THREE_COPIES[..], &["--scripts", "on"]].concat();
    let cluster = Cluster::form(4, &flags);
    let mut clients: Vec<_> = cluster.up().map(Node::client).collect();
    // It makes up a key, and draws by chance.
    let adding =
        "local id = redis.call('incr', KEYS[1]) redis.call('set', KEYS[1] .. id, math.random(1e9))
        redis.call('rpush', KEYS[2], id) return id";
    for tag in 0..6 {
        let keys = format!("2 {{{tag}}}id {{{tag}}}jobs");
        for (number, client) in (1..).zip(&mut clients) {
            assert_eq!(run(client, "EVAL", adding, &keys), [format!(":{number}")]);
        }
        assert_eq!(
            say(&mut clients[0], &[&format!("LRANGE {{{tag}}}jobs 0 -1")]),
            ["1", "2", "3", "4"]
        );
        let reading = format!("GET {{{tag}}}id4");
        let drawn = say(&mut clients[1], &[&reading]);
        assert!(drawn[0].parse::<u32>().is_ok(), "{drawn:?}");
        for node in cluster.up() {
            wait_for("a copy", || say(&mut node.client(), &["READONLY", &reading]) == drawn);
        }
    }
    // Only this node knows the library, and it does not keep all keys.
    let client = &mut clients[0];
    let library = "#!lua name=ids\nredis.register_function('id', function(keys) return redis.call('get', keys[1]) end)";
    assert_eq!(run(client, "FUNCTION LOAD", library, ""), ["ids"]);
    for tag in 0..24 {
        let (set, call) = (format!("SET {tag} x{tag}"), format!("FCALL id 1 {tag}"));
        assert_eq!(say(client, &["MULTI", &set, &call, "EXEC"]), ["+OK".into(), format!("x{tag}")]);
    }
    assert_eq!(run(client, "EVAL", "return 7", "0"), [":7"]);
    let naming = "local id = math.random(1e9) redis.call('set', KEYS[1] .. id, 'drawn') return id";
    let ids = [(); 2].map(|()| run(client, "EVAL", naming, "1 {chance}").remove(0));
    assert_eq!(say(client, &[&format!("GET {{chance}}{}", &ids[0][1..])]), ["drawn"]);
    assert_ne!(ids[0], ids[1]);
    assert!(say(client, &["EVALSHA none 1 a"])[0].starts_with("-NOSCRIPT"));
    assert!(run(client, "EVAL", "return 1", "2 a b")[0].starts_with("-CROSSSLOT"));
    for rest in ["redis.call('set', 'other', 1)", "while true do end"] {
        let text = format!("redis.call('set', KEYS[1], 1) {rest}");
        // On a slow machine the node that was asked may give up first.
        wait_for("a refusal", || {
            run(client, "EVAL", &text, "1 undone")[0].contains("nothing was performed")
        });
        assert_eq!(say(client, &["EXISTS undone"]), [":0"]);
    }
}

#[test]
fn a_paused_script_causes_no_refusal_of_long_requests() {
    let cluster = Cluster::form(3, &THREE_COPIES);
    let node = cluster.up().next().expect("three are up");
    let slow = "for i = 1, 300000 do end return redis.call('incr', KEYS[1])";
    let padding = "x".repeat(8 << 10);
    std::thread::scope(|scope| {
        for mut client in (0..4).map(|_| node.client()) {
            let arguments = format!("1 counter {padding}");
            scope.spawn(move || {
                for _ in 0..10 {
                    let reply = run(&mut client, "EVAL", slow, &arguments).remove(0);
                    assert!(reply.starts_with(':'), "{reply}");
                }
            });
        }
    });
    assert_eq!(say(&mut node.client(), &["GET counter"]), ["40"]);
}

#[test]
fn a_command_without_valid_keys_fails_alone_in_a_transaction() {
    let cluster = Cluster::form(3, &THREE_COPIES);
    let client = &mut cluster.up().next().expect("three are up").client();
    let replies = say(client, &["MULTI", "ZDIFF 1.5 a b", "INCR a", "EXEC"]);
    assert!(replies[0].starts_with("-ERR") && replies[1] == ":1", "{replies:?}");
}

/// A subcommand that waits for the other nodes must not keep a lock on its core.
#[test]
fn every_scripting_subcommand_leaves_its_core_serving() {
    let cluster = Cluster::form(3, &THREE_COPIES);
    let library = "#!lua\tname=one\nredis.register_function('one',function()end)";
    let subcommands = RespCommand::ALL.iter().map(|command| &command.spec().command);
    let names: Vec<_> = subcommands
        .filter(|it| it.categories.contain(Categories::SCRIPTING) && it.name.contains('|'))
        .map(|it| it.name.replace('|', " "))
        .collect();
    assert!(names.contains(&"SCRIPT FLUSH".into()), "{names:?}");
    for name in &names {
        let (arguments, must_succeed) = match &name[..] {
            "SCRIPT LOAD" => ("return\t1".into(), true),
            "SCRIPT EXISTS" | "SCRIPT SHOW" | "FUNCTION RESTORE" => ("unknown".into(), false),
            "FUNCTION LOAD" => (format!("REPLACE {library}"), true),
            "FUNCTION DELETE" => ("one".into(), false),
            _ => (String::new(), name.ends_with("FLUSH")),
        };
        let line = format!("{name} {arguments}");
        let words: Vec<_> = line.trim_end().split(' ').collect();
        // Each node has one core, so all of its connections meet there.
        for _ in 0..2 {
            let mut client = cluster.nodes[0].client();
            client.send(&resp::command(&words));
            let reply = client.line();
            assert!(!(must_succeed && reply.starts_with('-')), "{name}: {reply}");
        }
        let mut client = cluster.nodes[0].client();
        assert_eq!(say(&mut client, &["SET key value"]), ["+OK"], "after {name}");
    }
}
