//! Exercises typical use of the redis-rs client.
//!
//! `everyday.py` describes how this program is run. The first argument is `resp2` or `resp3`.

use std::collections::HashSet;
use std::time::Duration;

use redis::cluster::{ClusterClient, ClusterConnection, cluster_pipe};
use redis::cluster_routing::{RoutingInfo, SingleNodeRoutingInfo};
use redis::{Client, Commands, Connection, ConnectionLike, RedisResult};

const KEYS: usize = 500;

fn main() -> RedisResult<()> {
    let arguments: Vec<String> = std::env::args().collect();
    let [_, protocol, port, mode] = &arguments[..] else { panic!("PROTOCOL PORT MODE") };
    let url = format!("redis://127.0.0.1:{port}/?protocol={protocol}");
    let client = Client::open(&*url)?;
    let (mut first, numbers) = (client.get_connection()?, Vec::from_iter(0..KEYS));
    transaction(&mut first, &mut client.get_connection()?)?;
    let persistent: Option<String> = if mode == "slots" {
        let mut cluster = ClusterClient::new([url])?.get_connection()?;
        let mut pipeline = cluster_pipe();
        numbers.iter().for_each(|&i| _ = pipeline.set(key(i), i).ignore().get(key(i)));
        assert_eq!(pipeline.query::<Vec<usize>>(&mut cluster)?, numbers);
        expiry(&mut cluster)?;
        assert_eq!(scan_each_node(&mut cluster)?, numbers.iter().copied().map(key).collect());
        channels(&mut cluster, &mut first)?;
        be_killed(&mut cluster)?;
        // It connects again by itself, to each node that a key leads to.
        let persistent: Option<String> = cluster.get("lasting")?;
        for i in numbers {
            assert_eq!(cluster.get::<_, Option<usize>>(key(i))?, persistent.is_some().then_some(i));
        }
        persistent
    } else {
        let mut pipeline = redis::pipe();
        numbers.iter().for_each(|&i| _ = pipeline.set(key(i), i).ignore().get(key(i)));
        assert_eq!(pipeline.query::<Vec<usize>>(&mut first)?, numbers);
        expiry(&mut first)?;
        let found: RedisResult<HashSet<String>> = first.scan_match("key:*")?.collect();
        assert_eq!(found?, numbers.into_iter().map(key).collect());
        channels(&mut first, &mut client.get_connection()?)?;
        be_killed(&mut first)?;
        // As pools do.
        assert!(!first.check_connection());
        client.get_connection()?.get("lasting")?
    };
    println!("{}", persistent.as_deref().unwrap_or("none"));
    Ok(())
}

fn key(number: usize) -> String {
    format!("key:{number}")
}

/// Its cluster client leaves it to the user to send SCAN to each node.
fn scan_each_node(cluster: &mut ClusterConnection) -> RedisResult<HashSet<String>> {
    let nodes: String = redis::cmd("CLUSTER").arg("NODES").query(cluster)?;
    let mut found = HashSet::new();
    for line in nodes.lines().filter(|line| line.contains("master")) {
        let address = line.split([' ', '@']).nth(1).and_then(|it| it.rsplit_once(':'));
        let (host, port) = address.expect("an address");
        let port = port.parse().expect("a port");
        let node = SingleNodeRoutingInfo::ByAddress { host: host.into(), port };
        let mut cursor = Some(0);
        while let Some(at) = cursor {
            let mut scan = redis::cmd("SCAN");
            scan.arg(at).arg("MATCH").arg("key:*").arg("COUNT").arg(100);
            let reply = cluster.route_command(&scan, RoutingInfo::SingleNode(node.clone()))?;
            let (next, keys): (u64, Vec<String>) = redis::from_redis_value(reply)?;
            found.extend(keys);
            cursor = (next != 0).then_some(next);
        }
    }
    Ok(found)
}

/// One that is disturbed, and therefore made again.
fn transaction(connection: &mut Connection, other: &mut Connection) -> RedisResult<()> {
    let mut attempts = 0;
    let sums: (u32, u32) = redis::transaction(connection, &["{t}a"], |connection, pipeline| {
        attempts += 1;
        if attempts == 1 {
            other.set::<_, _, ()>("{t}a", 7)?;
        }
        pipeline.incr("{t}a", 1).incr("{t}b", 2).query(connection)
    })?;
    assert_eq!((attempts, sums), (2, (8, 2)));
    Ok(())
}

fn expiry(connection: &mut impl ConnectionLike) -> RedisResult<()> {
    connection.set_ex::<_, _, ()>("long", "v", 900)?;
    connection.pset_ex::<_, _, ()>("brief", "v", 20)?;
    std::thread::sleep(Duration::from_millis(100));
    assert!(connection.ttl::<_, i64>("long")? > 600);
    assert_eq!(connection.get::<_, Option<String>>("brief")?, None);
    Ok(())
}

fn channels(publisher: &mut impl ConnectionLike, subscriber: &mut Connection) -> RedisResult<()> {
    let mut subscriber = subscriber.as_pubsub();
    subscriber.subscribe("news")?;
    publisher.publish::<_, _, ()>("news", "text")?;
    assert_eq!(subscriber.get_message()?.get_payload::<String>()?, "text");
    Ok(())
}

fn be_killed(connection: &mut impl ConnectionLike) -> RedisResult<()> {
    connection.set::<_, _, ()>("lasting", "yes")?;
    println!("kill");
    std::io::stdin().read_line(&mut String::new())?;
    Ok(())
}
