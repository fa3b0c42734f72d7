//! Tests the timing statistics and stall reports of the cores' event loops.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use ringlane_harness::{Server, free_port};
use serde_json::Value;

use super::Node;
use super::latency::{json, redis};

fn stat(server: &Server, name: &str) -> u64 {
    server.connect().stats_of("latency").get(name).map_or(0, |it| it.parse().expect("a number"))
}

#[test]
fn a_node_that_was_stopped_knows_for_how_long_and_why() {
    let node = Node::start();
    let mut client = node.server.connect();
    assert_eq!(redis(&mut client, "CONFIG RESETSTAT"), "+OK");
    let begun = Instant::now();
    redis(&mut client, "LATENCY RESET");
    node.server.signal("STOP");
    std::thread::sleep(Duration::from_millis(1000));
    node.server.signal("CONT");
    // Its timers were due a quarter of a second after the stop at the latest.
    node.server.wait_for("the stall", |server| stat(server, "longest_stall:us") >= 700_000);
    let page = json(&node, "/latency");
    let cause = page["longest_stall"]["cause"].as_str().expect("a cause");
    assert!(["late-wake-up", "descheduled"].contains(&cause), "{page}");
    assert!(page["stalls"][cause].as_u64() > Some(0), "{page}");
    let longest = node.metrics()[&format!("ringlane_longest_stall_seconds{{cause=\"{cause}\"}}")];
    assert!(longest >= 0.7 && stat(&node.server, "asleep_us") >= 2_000_000);
    node.server.wait_for("the lag", |server| stat(server, "loop_lag:max_us") >= 700_000);

    let latest = redis(&mut client, "LATENCY LATEST");
    let event = latest.as_array().and_then(|all| all.iter().find(|it| it[0] == cause));
    let [time, worst] = [1, 3].map(|at| event.expect("its event")[at].as_u64().expect("a number"));
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("it is later").as_secs();
    assert!(now.abs_diff(time) < 60 && worst >= 700, "{latest}");
    assert!(u128::from(worst) <= begun.elapsed().as_millis() + 1000, "{latest}");
    let has_stop = |history: Value| {
        history.as_array().expect("a list").iter().any(|it| it[1].as_u64() >= Some(worst))
    };
    assert!(has_stop(redis(&mut client, &format!("LATENCY HISTORY {cause}"))));
    let report = redis(&mut client, "LATENCY DOCTOR");
    assert!(report.as_str().is_some_and(|text| text.contains(&format!("\n{cause}: "))), "{report}");
    assert_eq!(redis(&mut client, &format!("LATENCY RESET {cause} nothing")), 1);
    assert!(!has_stop(redis(&mut client, &format!("LATENCY HISTORY {cause}"))));
}

#[test]
fn turns_and_the_queues_between_cores_and_nodes_are_timed() {
    let [first, second] = [(); 2].map(|()| format!("127.0.0.1:{}", free_port()));
    let node = Node::start_with(&["--cluster-listen", &first]);
    let _other = Node::start_with(&["--cluster-listen", &second, "--join", &first]);
    for name in ["turn", "loop_lag", "mesh_queue", "link_queue"] {
        node.server.wait_for(name, |server| {
            let mut client = server.connect();
            (0..20).for_each(|number| drop(client.ask(&format!("mg key{number}"))));
            stat(server, &format!("{name}:max_us")) > 0
        });
        assert!(node.metrics()[&format!("ringlane_{name}_duration_seconds_count")] > 0.0);
    }
}
