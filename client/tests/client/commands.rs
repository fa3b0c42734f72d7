//! Commands, values, TLS, logins and the near cache.

use ringlane_client::{
    Compression, Consistency, ErrorKind, Json, NearCache, Outcome, Reply, Tls, Ttl,
};
use ringlane_harness::authority::Authority;
use ringlane_harness::{free_port, wait_for};

use crate::{HOUR, both, connect, patient, server};

both!(every_command, |open, run| {
    let server = server(&[]);
    let cache = open!(patient(format!("ringlane://{}/2", server.address()))).unwrap();
    assert!(run!(cache.add("k", "b").flags(5).ttl(HOUR)).unwrap());
    assert!(!run!(cache.add("k", "x")).unwrap() && !run!(cache.replace("none", "x")).unwrap());
    assert!(run!(cache.append("k", "c")).unwrap() && run!(cache.prepend("k", "a")).unwrap());
    assert!(!connect(patient(server.address())).exists("k").execute().unwrap());
    let item = run!(cache.get_item::<String>("k").consistency(Consistency::All)).unwrap().unwrap();
    assert_eq!((&*item.value, item.flags, item.ttl.is_some()), ("abc", 5, true));
    assert_eq!(run!(cache.cas("k", Json([1, 2]), item.version)).unwrap(), Outcome::Ok);
    assert_eq!(run!(cache.cas("k", 0, item.version)).unwrap(), Outcome::Exists);
    assert_eq!(run!(cache.get_and_touch("k", HOUR)).unwrap(), Some(Json([1, 2])));
    assert_eq!(run!(cache.get::<u8>("k")).unwrap_err().kind(), ErrorKind::Conversion);
    assert_eq!(run!(cache.incr("k", 1)).unwrap_err().kind(), ErrorKind::NotNumeric);
    assert!(run!(cache.persist("k")).unwrap());
    assert_eq!(run!(cache.ttl("k")).unwrap(), Ttl::Never);
    assert!(run!(cache.touch("k", HOUR)).unwrap() && run!(cache.expire("k", HOUR)).unwrap());
    assert!(matches!(run!(cache.ttl("k")).unwrap(), Ttl::In(_)));
    assert!(run!(cache.delete("k")).unwrap() && !run!(cache.exists("k")).unwrap());
    assert_eq!((run!(cache.incr("n", 5)).unwrap(), run!(cache.decr("n", 2)).unwrap()), (5, 3));
    assert_eq!(run!(cache.get_and_delete("n")).unwrap(), Some(3));
    let keys: Vec<_> = (0..300).map(|number| format!("key:{number}")).collect();
    run!(cache.set_many(keys.iter().map(|key| (key, key.repeat(3000)))).ttl(HOUR)).unwrap();
    let values = run!(cache.get_many::<String>(&keys)).unwrap();
    assert!(keys.iter().zip(values).all(|(key, value)| value == Some(key.repeat(3000))));
    assert_eq!(run!(cache.delete_many(["key:1", "none"])).unwrap(), 1);
    assert_eq!(run!(cache.command(&["RPUSH", "list", "1", "2"])).unwrap(), Reply::Integer(2));
    let popped = run!(cache.command(&["BLPOP", "list", "1"])).unwrap();
    assert_eq!(popped.parse_array::<String>().unwrap(), ["list", "1"]);
    assert_eq!(run!(cache.command(&["HLEN", "key:2"])).unwrap_err().kind(), ErrorKind::Command);
    assert_eq!(run!(cache.command(&["multi"])).unwrap_err().kind(), ErrorKind::Invalid);
    assert_eq!(run!(cache.set("", 1)).unwrap_err().kind(), ErrorKind::Invalid);
    assert_eq!(run!(cache.set("k", vec![0; 2 << 20])).unwrap_err().kind(), ErrorKind::TooLarge);
    assert!(run!(cache.stats("")).unwrap().contains_key("curr_items"));
    run!(cache.flush()).unwrap();
    assert_eq!(run!(cache.ttl("key:2")).unwrap(), Ttl::Missing);
});

both!(other_types_limits_and_a_zero_ttl, |open, run| {
    let server = server(&["--max-item-size", "2m"]);
    let cache = open!(patient(server.address())).unwrap();
    run!(cache.command(&["SADD", "s", "1"])).unwrap();
    run!(cache.set("k", 1).ttl(HOUR)).unwrap();
    assert_eq!(run!(cache.get_many(["k", "s"])).unwrap(), [Some(1), None]);
    assert_eq!(run!(cache.get::<u8>("s")).unwrap_err().kind(), ErrorKind::WrongType);
    assert!(run!(cache.expire("k", std::time::Duration::ZERO)).unwrap());
    assert_eq!(run!(cache.ttl("k")).unwrap(), Ttl::Never);
    let error = run!(cache.set("k", vec![0; 3 << 20])).unwrap_err().to_string();
    assert!(error.contains("--max-item-size is 2097152 bytes"), "{error}");
    let cache = connect(patient(server.address()));
    let mut pipeline = cache.pipeline();
    pipeline.push(cache.ping());
    pipeline.push(cache.incr("s", 1));
    let error = pipeline.execute().unwrap().check().unwrap_err().to_string();
    assert!(error.contains("index 1"), "{error}");
});

#[test]
fn a_pipeline_orders_typed_and_redis_commands_on_one_key() {
    let server = server(&[]);
    let cache = connect(patient(server.address()));
    let mut pipeline = cache.pipeline();
    let slots = ["a", "b", "c", "d"].map(|key| {
        pipeline.push(cache.set(key, 1));
        pipeline.push(cache.command(&["INCR", key]));
        pipeline.push(cache.append(key, 0));
        pipeline.push(cache.command(&["INCR", key]));
        pipeline.push(cache.get(key))
    });
    let mut replies = pipeline.execute().unwrap();
    assert_eq!(slots.map(|slot| replies.take(slot).unwrap()), [Some(21); 4]);
}

both!(tls_with_a_login, |open, run| {
    let (authority, port) = (Authority::new(), free_port().to_string());
    let certificate = authority.issue("node");
    let _server =
        server(&["--tls-port", &port, "--tls-cert", &certificate, "--requirepass", "p@ss"]);
    let config = |password: &str, trusted: &Authority| {
        let mut config = patient(format!("ringlanes://:{password}@127.0.0.1:{port}/1"));
        config.tls = Some(Tls::default().authorities(std::fs::read(trusted.file()).unwrap()));
        config
    };
    let cache = open!(config("p%40ss", &authority)).unwrap();
    for key in ["a", "b", "c", "d", "e", "f"] {
        run!(cache.set(key, vec![7; 200_000])).unwrap();
        assert_eq!(run!(cache.get(key)).unwrap(), Some(vec![7_u8; 200_000]));
    }
    assert_eq!(run!(cache.command(&["STRLEN", "a"])).unwrap(), Reply::Integer(200_000));
    assert_eq!(open!(config("wrong", &authority)).unwrap_err().kind(), ErrorKind::Unauthenticated);
    assert_eq!(open!(config("p%40ss", &Authority::new())).unwrap_err().kind(), ErrorKind::Tls);
});

both!(compression_over_a_unix_socket, |open, run| {
    let path = std::env::temp_dir().join(format!("ringlane-client-{}.sock", free_port()));
    let _server = server(&["-s", path.to_str().unwrap()]);
    let mut config = patient(format!("ringlane://{}", path.display()));
    config.compression = Some(Compression::Lz4);
    let (cache, text) = (open!(config.clone()).unwrap(), "ringlane ".repeat(1000));
    run!(cache.set("k", &text)).unwrap();
    assert_eq!(run!(cache.get("k")).unwrap(), Some(text));
    assert!(run!(cache.command(&["STRLEN", "k"])).unwrap().parse::<u32>().unwrap() < Some(500));
    config.value_bytes_max = 8999;
    let error = run!(open!(config).unwrap().get::<String>("k")).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::TooLarge);
    std::fs::remove_file(path).unwrap();
});

both!(near_cache, |open, run| {
    let server = server(&[]);
    let (mut config, mut near) = (patient(server.address()), NearCache::default());
    let writer = connect(config.clone());
    (near.reads_per_second, near.tracked_ttl) = (0, HOUR);
    config.near_cache = Some(near);
    let cache = open!(config).unwrap();
    for round in 0..5 {
        writer.set("k", round).execute().unwrap();
        let (before, begun) = (cache.counters().near_hits, std::time::Instant::now());
        while run!(cache.get("k")).unwrap() != Some(round) || cache.counters().near_hits == before {
            assert!(begun.elapsed() < HOUR / 120, "no invalidation in round {round}");
        }
    }
    run!(cache.set("k", 9)).unwrap();
    for _ in 0..3 {
        assert_eq!(run!(cache.get("k")).unwrap(), Some(9));
    }
    drop(server);
    wait_for("the server's end", || writer.ping().timeout(HOUR / 3600).execute().is_err());
    assert!(run!(cache.exists("k")).is_err());
    let item = run!(cache.get_item::<u8>("k")).unwrap().unwrap();
    assert_eq!((item.value, item.is_stale), (9, true));
});

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tasks_share_one_connection_per_core_and_may_be_cancelled() {
    let server = server(&[]);
    let cache = ringlane_client::Client::connect(patient(server.address())).await.unwrap();
    let tasks = (0..256).map(|task| {
        let cache = cache.clone();
        tokio::spawn(async move {
            let key = format!("key:{task}");
            for round in 1..=10 {
                tokio::select! { biased; _ = cache.get::<u64>(&key).into_future() => {} () = async {} => {} }
                let mut pipeline = cache.pipeline();
                pipeline.push(cache.incr(&key, 1));
                let slot = pipeline.push(cache.get(&key));
                assert_eq!(pipeline.execute().await.unwrap().take(slot).unwrap(), Some(round));
            }
        })
    });
    for task in tasks.collect::<Vec<_>>() {
        task.await.unwrap();
    }
    assert_eq!(cache.nodes()[0].connections, 2);
    drop(cache);
    server.wait_for("the connections to close", |server| server.stat("curr_connections") == 1);
}

#[cfg(feature = "msgpack")]
#[test]
fn message_pack_round_trips() {
    let (server, value) = (server(&[]), ringlane_client::MessagePack((7, "seven".to_owned())));
    let cache = connect(patient(server.address()));
    cache.set("k", &value).execute().unwrap();
    assert_eq!(cache.get("k").execute().unwrap(), Some(value));
}
