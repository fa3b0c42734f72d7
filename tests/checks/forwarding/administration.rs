//! An operator gets the same result at the leader, a follower and a spare, and after a failover.

use ringlane_config::AuthFile;
use ringlane_protocol::resp::RedisReply::{self, Number};
use ringlane_simulation::{Connection, Fault, Shape};
use ringlane_types::users::Users;

use super::cases::{SECOND, form};
use crate::commands::{error_of, words};
use crate::replicas::group::Group;

const NODES: [usize; 4] = [0, 1, 2, 3];

/// A store that node 0 leads, and whose node 3 is a spare.
fn store_with_spare() -> Group {
    let mut group = form();
    group.simulation.grow();
    group.await_health();
    group
}

/// Three nodes of each set-up, whose files have the users `admin` and `leaked`.
fn clusters_with_users() -> impl Iterator<Item = Group> {
    let log = Shape::new(3, 2).with_replicated_log();
    let mut cache = Shape::new(3, 2);
    let replication = ringlane_config::ClusterConfig::replication(2, 1, 1).unwrap();
    cache.config.cluster.as_mut().unwrap().replication = replication;
    [log.clone(), log.with_groups(), cache].into_iter().map(|mut shape| {
        let users = Users::parse(b"admin:secret\nleaked:secret").unwrap();
        shape.config.auth_file = Some(AuthFile { path: None, users });
        Group::form(1, shape)
    })
}

impl Group {
    fn reply_at(&mut self, node: usize, commands: &str) -> RedisReply {
        let pipeline = Vec::from_iter(commands.split("; ").map(words));
        self.call_at(node, &pipeline).unwrap().pop().unwrap()
    }

    fn administer(&mut self, node: usize, command: &str) -> RedisReply {
        self.reply_at(node, &format!("AUTH admin secret; {command}"))
    }

    fn nodes_that_admit(&mut self, login: &str) -> usize {
        (0..3)
            .filter(|node| error_of(&self.reply_at(*node, &format!("AUTH {login}"))).is_none())
            .count()
    }

    fn restart(&mut self, node: usize) {
        self.simulation.inject(Fault::Crash, node, SECOND);
        self.simulation.pass(SECOND);
        self.await_health();
    }
}

#[test]
fn users_change_on_all_nodes_before_the_reply_and_outlast_the_restart_of_each() {
    for mut group in clusters_with_users() {
        let mut leaked = group.client(2, "AUTH leaked secret");
        assert_eq!(group.administer(0, "ACL SETUSER leaked off").text(), "OK");
        assert_eq!(group.nodes_that_admit("leaked secret"), 0);
        assert_eq!(group.output(&mut leaked), None);
        assert_eq!(group.administer(1, "ACL SETUSER app on >first ~* +get").text(), "OK");
        assert_eq!(group.nodes_that_admit("app first"), 3);
        assert_eq!(group.administer(2, "ACL SETUSER app resetpass >second").text(), "OK");
        (0..3).for_each(|node| group.restart(node));
        let logins = ["leaked secret", "app first", "app second"];
        assert_eq!(logins.map(|it| group.nodes_that_admit(it)), [0, 0, 3]);
    }
}

#[test]
fn a_node_that_has_missed_a_disabled_user_does_not_enable_it_again() {
    let mut group = clusters_with_users().next().unwrap();
    group.simulation.inject(Fault::Partition, 2, 10 * SECOND);
    group.simulation.pass(6 * SECOND);
    assert_eq!(group.administer(0, "ACL SETUSER leaked off").text(), "OK");
    let reply = group.administer(2, "ACL SETUSER leaked -flushall");
    assert!(error_of(&reply).is_some_and(|it| it.contains("out of reach")), "{reply:?}");
    group.simulation.pass(5 * SECOND);
    group.await_health();
    assert_eq!(group.nodes_that_admit("leaked secret"), 0);
    assert!(group.administer(1, "ACL LIST").list()[1].text().ends_with("-flushall"));
}

#[test]
fn a_program_can_still_send_a_removal_to_every_node() {
    let mut group = clusters_with_users().next().unwrap();
    group.administer(0, "ACL SETUSER app on >old >new");
    assert!(error_of(&group.administer(1, "ACL SETUSER app <mistyped")).is_some());
    for node in 0..3 {
        assert_eq!(group.administer(node, "ACL SETUSER app <old").text(), "OK");
    }
    assert_eq!(["app old", "app new"].map(|it| group.nodes_that_admit(it)), [0, 3]);
    let counts = [0, 1, 2, 0, 1].map(|node| group.administer(node, "ACL DELUSER app"));
    assert_eq!(counts, [1, 1, 1, 0, 0].map(Number));
}

#[test]
fn a_client_that_deletes_its_own_user_gets_the_reply() {
    let mut group = clusters_with_users().next().unwrap();
    let mut client = group.client(1, "AUTH leaked secret");
    assert_eq!(group.ask(&mut client, "ACL DELUSER leaked"), Number(1));
    assert_eq!(group.output(&mut client), None);
}

#[test]
fn a_reload_gives_all_nodes_the_files_state_of_the_changed_users() {
    let mut group = clusters_with_users().next().unwrap();
    group.administer(0, "ACL SETUSER leaked off");
    group.administer(0, "ACL SETUSER app on >secret");
    let file = Users::parse(b"admin:secret\nleaked:renewed\nlocal:secret").unwrap();
    let logins = ["leaked secret", "leaked renewed", "app secret", "local secret"];
    let mut load = |former: Option<&Users>| {
        group.simulation.node(1).state.load_users(file.clone(), former);
        group.simulation.pass(SECOND / 10);
        logins.map(|it| group.nodes_that_admit(it))
    };
    // An edit of other users undoes nothing.
    assert_eq!(load(Some(&Users::parse(b"leaked:renewed").unwrap())), [0, 0, 3, 1]);
    assert_eq!(load(None), [2, 1, 0, 1]);
}

#[test]
fn a_change_of_permissions_leaves_the_password_to_the_files() {
    let mut group = clusters_with_users().next().unwrap();
    group.administer(0, "ACL SETUSER leaked -keys");
    let users = Users::parse(b"admin:secret\nleaked:rotated").unwrap();
    group.simulation.shape.config.auth_file = Some(AuthFile { path: None, users });
    (0..3).for_each(|node| group.restart(node));
    assert_eq!(["leaked secret", "leaked rotated"].map(|it| group.nodes_that_admit(it)), [0, 3]);
    assert!(group.administer(2, "ACL LIST").list()[1].text().ends_with("-keys"));
}

#[test]
fn a_disabled_user_achieves_nothing_through_a_node_that_has_just_restarted() {
    for isolation in [SECOND / 2, 5 * SECOND] {
        let mut shape = Shape::new(3, 2).with_disk().with_replicated_log().with_groups();
        shape.config.cluster.as_mut().unwrap().operation_timeout = 5 * SECOND;
        let users = Users::parse(b"admin:secret\nleaked:secret").unwrap();
        shape.config.auth_file = Some(AuthFile { path: None, users });
        let mut group = Group::form(1, shape);
        group.simulation.pass(2 * SECOND);
        group.administer(0, "ACL SETUSER leaked off");
        group.simulation.crash(2);
        group.simulation.start(2);
        group.simulation.inject(Fault::Partition, 2, isolation);
        let _clients =
            ["ACL SETUSER leaked on", "ACL SETUSER other on >secret", "SET key 1"].map(|command| {
                let client = Connection::open(&mut group.simulation, 2, 0).unwrap();
                client.send(&group.simulation, &["AUTH leaked secret", command].map(words));
                client
            });
        group.simulation.pass(isolation);
        group.await_health();
        group.simulation.pass(SECOND);
        assert_eq!(group.nodes_that_admit("leaked secret"), 0);
        assert!(error_of(&group.reply_at(0, "AUTH other secret")).is_some());
        assert_eq!(group.administer(0, "EXISTS key"), Number(0), "after {isolation:?}");
    }
}

#[test]
fn of_two_simultaneous_changes_of_one_password_the_lost_one_gets_an_error() {
    let mut group = clusters_with_users().next().unwrap();
    group.administer(0, "ACL SETUSER app on >old");
    let mut clients = [0, 1].map(|node| group.client(node, "AUTH admin secret"));
    clients[0].send(&group.simulation, &[words("ACL SETUSER app <old")]);
    clients[1].send(&group.simulation, &[words("ACL SETUSER app >new")]);
    let [removed, added] =
        clients.each_mut().map(|it| error_of(&group.output(it).unwrap()[0]).is_none());
    assert!(removed != added, "both commands have the same outcome");
    let admitted = ["app old", "app new"].map(|it| group.nodes_that_admit(it) == 3);
    assert_eq!(admitted, [!removed, added]);
}

#[test]
fn a_user_of_the_file_stays_deleted_after_more_deletions_than_are_remembered() {
    let mut group = clusters_with_users().next().unwrap();
    group.administer(0, "ACL DELUSER leaked");
    let mut client = group.client(0, "AUTH admin secret");
    for round in 0..5 {
        let names = Vec::from_iter((0..900).map(|number| format!("u{round}-{number}")));
        for state in [0, 2].map(|node| group.simulation.node(node).state.clone()) {
            for name in names.iter().map(String::as_bytes) {
                state.logins().change(|it| it.set(name, [].into_iter(), |_| true).unwrap());
            }
        }
        for names in names.chunks(30) {
            assert_eq!(
                group.ask(&mut client, &format!("ACL DELUSER {}", names.join(" "))),
                Number(30)
            );
        }
    }
    group.restart(1);
    assert_eq!(group.nodes_that_admit("leaked secret"), 0);
    let counts = ["u0-0", "u4-0"].map(|name| group.administer(2, &format!("ACL DELUSER {name}")));
    assert_eq!(counts, [Number(0), Number(1)]);
}

#[test]
fn settings_that_decide_results_reach_all_nodes_and_others_stay() {
    let mut group = store_with_spare();
    for node in NODES {
        let ttl = (600 + node).to_string();
        let command =
            format!("CONFIG SET default-ttl {ttl} notify-keyspace-events K$ busy-poll {ttl}");
        assert_eq!(group.reply_at(node, &command).text(), "OK");
        let mut nodes_with = |name: &str| {
            let value = |node| group.reply_at(node, &format!("CONFIG GET {name}")).list()[1].text();
            NODES.map(value).iter().filter(|value| value.starts_with(&ttl)).count()
        };
        assert_eq!([nodes_with("default-ttl"), nodes_with("busy-poll")], [4, 1]);
    }
    group.restart(0);
    group.promote(0);
    assert_eq!(group.reply_at(1, "SET key value; TTL key"), Number(603));
}

#[test]
fn every_shared_setting_has_the_same_value_on_the_other_nodes() {
    let mut group = form();
    let shared = ringlane_config::live::LIVE
        .iter()
        .filter(|it| ringlane_config::live::decides_results(it.name));
    for setting in shared {
        let state = group.simulation.node(1).state.clone();
        let wanted = [(setting.name.into(), setting.value(&state.settings()).unwrap())];
        let ticket = state.change_settings(&wanted, "a test").unwrap().ticket.unwrap();
        group.simulation.pass(SECOND / 10);
        assert_eq!(state.outcome_of(&ticket), Some(Ok(())), "{}", setting.name);
    }
}

#[test]
fn a_setting_that_another_node_cannot_take_is_an_error() {
    let mut group = form();
    let bytes = group.simulation.shape.config.memory_bytes;
    group.simulation.shape = group.simulation.shape.clone().with_memory(bytes / 2);
    group.restart(2);
    let reply = group.reply_at(1, &format!("CONFIG SET maxmemory {bytes}"));
    assert!(error_of(&reply).is_some_and(|it| it.contains("but node n2 cannot")), "{reply:?}");
}

#[test]
fn a_pause_at_any_node_stops_the_writers_of_all() {
    let mut group = store_with_spare();
    for (node, mode) in NODES.into_iter().zip(["WRITE", "WRITE", "ALL", "WRITE"]) {
        let mut writers = NODES.map(|node| group.client(node, "GET key"));
        let mut operator = group.client((node + 1) % 4, "PING");
        assert_eq!(group.reply_at(node, &format!("CLIENT PAUSE 60000 {mode}")).text(), "OK");
        writers.iter_mut().for_each(|it| it.send(&group.simulation, &[words("INCR count")]));
        let replies = |group: &mut Group, writers: &mut [Connection]| {
            writers.iter_mut().map(|it| group.output(it).unwrap().len()).sum::<usize>()
        };
        assert_eq!(replies(&mut group, &mut writers), 0);
        for node in NODES.into_iter().filter(|_| mode == "WRITE") {
            assert!(group.reply_at(node, "INFO clients").text().contains("blocked_clients:1\r"));
        }
        assert_eq!(group.ask(&mut operator, "CLIENT UNPAUSE").text(), "OK");
        group.simulation.pass(SECOND / 10);
        assert_eq!(replies(&mut group, &mut writers), 4, "{mode} at node {node}");
    }
}

#[test]
fn a_pause_outlasts_a_failover() {
    let mut group = form();
    group.reply_at(1, "CLIENT PAUSE 8000 WRITE");
    group.simulation.crash(0);
    let mut writer = group.client(2, "PING");
    writer.send(&group.simulation, &[words("INCR count")]);
    group.simulation.pass(6 * SECOND);
    assert_eq!(group.output(&mut writer), Some(vec![]));
    group.simulation.pass(3 * SECOND);
    assert_eq!(group.output(&mut writer), Some(vec![Number(1)]));
}

#[test]
fn every_node_shows_the_commands_of_the_whole_store() {
    let mut group = store_with_spare();
    group.reply_at(1, "CONFIG SET slowlog-log-slower-than 0");
    for node in NODES {
        let mut monitor = group.client(node, "MONITOR");
        group.reply_at(node, "CONFIG RESETSTAT; SLOWLOG RESET");
        for writer in NODES {
            group.reply_at(writer, "SET job 1");
        }
        let lines = group.output(&mut monitor).unwrap();
        assert_eq!(lines.iter().filter(|it| it.text().contains("\"job\"")).count(), 4);
        let entries = group.reply_at(node, "SLOWLOG GET 100");
        assert_eq!(
            entries.list().iter().filter(|it| it.list()[3].list()[0].text() == "SET").count(),
            4
        );
        assert!(group.reply_at(node, "INFO commandstats").text().contains("cmdstat_set:calls=4,"));
        let scraped =
            NODES.map(|node| group.reply_at(node, "INFO all").text().contains("cmdstat_set:"));
        assert_eq!(scraped, [true, false, false, false]);
    }
}

#[test]
fn a_monitor_is_closed_when_the_leader_changes_and_statistics_need_no_leader() {
    let mut group = form();
    let monitors = [0, 1, 2].map(|node| group.client(node, "MONITOR"));
    group.promote(1);
    for mut monitor in monitors {
        assert!((0..2).any(|_| group.output(&mut monitor).is_none()));
    }
    (0..2).for_each(|node| group.simulation.crash(node));
    group.simulation.pass(SECOND);
    assert_eq!(group.reply_at(2, "SLOWLOG LEN"), Number(0));
    assert!(group.reply_at(2, "INFO commandstats").text().starts_with("# Commandstats"));
}

#[test]
fn the_acl_log_has_the_denials_of_all_nodes() {
    let mut group = clusters_with_users().next().unwrap();
    for node in 0..3 {
        group.reply_at(node, "AUTH admin wrong");
    }
    group.restart(1);
    for node in 0..3 {
        assert_eq!(group.administer(node, "ACL LOG").list()[0].list()[1], Number(3));
    }
    group.administer(2, "ACL LOG RESET");
    assert!((0..3).all(|node| group.administer(node, "ACL LOG").list().is_empty()));
}

#[test]
fn a_client_that_leaves_is_no_uncertain_write() {
    let mut group = form();
    let blocked = group.client(1, "BLPOP queue 0");
    blocked.close(&group.simulation);
    let client = group.client(1, "PING");
    client.send(&group.simulation, &[words("GET key"), words("QUIT")]);
    group.simulation.pass(SECOND);
    for core in 0..2 {
        assert_eq!(
            group.simulation.node(1).core_mut(core).engine_mut().tunnels().counters.interrupted,
            0
        );
    }
}

/// Each of these changes the reply to one of the [`QUERIES`].
const CHANGES: [&str; 10] = [
    "CONFIG SET default-ttl 600",
    "CONFIG SET default-ttl 0",
    "ACL SETUSER app on ~* +get",
    "ACL DELUSER app",
    SLOW_CALL,
    "SLOWLOG RESET",
    SLOW_CALL,
    "COMMANDLOG RESET SLOW",
    "CONFIG RESETSTAT",
    "FLUSHALL",
];
const SLOW_CALL: &str =
    "CONFIG SET slowlog-log-slower-than 0; SET job 1; CONFIG SET slowlog-log-slower-than -1";
/// These have the same reply at every node.
const QUERIES: [&str; 11] = [
    "CONFIG GET default-ttl",
    "ACL USERS",
    "ACL LIST",
    "ACL GETUSER app",
    "ACL DRYRUN app GET key",
    "SLOWLOG GET",
    "SLOWLOG LEN",
    "COMMANDLOG GET 10 SLOW",
    "COMMANDLOG LEN SLOW",
    "LATENCY HISTOGRAM set",
    "INFO keyspace",
];
/// These concern the whole store too, and have tests of their own.
const TESTED_APART: &str = "acl|load acl|log client|pause client|unblock client|unpause monitor";
/// These concern the client's node.
const OF_ONE_NODE: &str = "acl|save bgrewriteaof bgsave client|kill client|list client|no-evict \
    cluster|count-failure-reports config|rewrite lastsave latency|doctor latency|history latency|latest \
    latency|reset memory|doctor memory|stats module|list psync replconf replicaof role save shutdown \
    slaveof sync";

#[test]
fn every_administrative_command_concerns_either_the_whole_store_or_one_node() {
    let mut group = store_with_spare();
    let name = |command: &str| words(command)[..].iter().take(2).cloned().collect::<Vec<_>>();
    let tried = CHANGES.into_iter().chain(QUERIES).map(|it| name(it).join(&b'|'));
    let mut known = Vec::from_iter(tried.map(|it| String::from_utf8(it).unwrap().to_lowercase()));
    known.extend(
        [TESTED_APART, OF_ONE_NODE].into_iter().flat_map(|it| it.split(' ')).map(Into::into),
    );
    let commands = group.reply_at(0, "ACL CAT admin");
    let names = commands.list().iter().map(RedisReply::text);
    assert_eq!(Vec::from_iter(names.filter(|it| !known.contains(it))), Vec::<String>::new());

    let replies_at = |group: &mut Group, node| QUERIES.map(|query| group.reply_at(node, query));
    for (node, change) in [0, 1, 3].into_iter().flat_map(|node| CHANGES.map(|it| (node, it))) {
        let before = replies_at(&mut group, node);
        for command in change.split("; ") {
            assert_eq!(error_of(&group.reply_at(node, command)), None);
        }
        let after = replies_at(&mut group, node);
        assert_ne!(after, before, "{change} at node {node}");
        for other in NODES {
            assert_eq!(replies_at(&mut group, other), after, "{change} at node {node}");
        }
    }
}

#[test]
fn a_spare_shows_the_keys_of_the_store() {
    let mut group = store_with_spare();
    group.call("MSET a 1 b 2 c 3; EXPIRE a 100; SELECT 2; SET d 4");
    group.simulation.pass(3 * SECOND);
    for node in NODES {
        let info = group.reply_at(node, "INFO").text();
        assert!(info.contains("db0:keys=3,expires=1,") && info.contains("db2:keys=1,"), "{info}");
    }
}

#[test]
fn the_leader_reports_the_address_that_a_client_has_at_its_own_node() {
    let mut group = store_with_spare();
    group.reply_at(0, "CONFIG SET slowlog-log-slower-than 0");
    for node in NODES {
        let mut monitor = group.client(1, "MONITOR");
        let mut client = group.client(node, "SLOWLOG RESET");
        let info = group.ask(&mut client, "CLIENT INFO").text();
        let address = info.split(' ').find_map(|it| it.strip_prefix("addr=")).unwrap();
        group.ask(&mut client, "SET job 1");
        let line = group.output(&mut monitor).unwrap().pop().unwrap().text();
        assert!(line.contains(&format!("[0 {address}] \"SET\"")), "{line}");
        let entries = group.reply_at(2, "SLOWLOG GET 100");
        let entry = entries.list().iter().find(|it| it.list()[3].list()[0].text() == "SET");
        assert_eq!(entry.unwrap().list()[4].text(), address);
    }
}
