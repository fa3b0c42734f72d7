//! `get_or_load` and its options.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use ringlane_client::{Client, ErrorKind, LoadOptions, NearCache};
use ringlane_harness::cluster::Cluster;
use ringlane_harness::wait_for;

use crate::{HOUR, connect, patient, server};

type Loaded<T = u32> = Result<T, &'static str>;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_thousand_callers_of_eight_clients_load_once() {
    let (server, loads, mut tasks) = (server(&[]), Arc::new(AtomicU32::new(0)), Vec::new());
    for _ in 0..8 {
        let cache = Client::connect(patient(server.address())).await.unwrap();
        for (cache, loads) in std::iter::repeat_n((cache, loads.clone()), 125) {
            tasks.push(tokio::spawn(async move {
                let loader = || async {
                    tokio::time::sleep(HOUR / 18_000).await;
                    Loaded::Ok(loads.fetch_add(1, Relaxed) + 7)
                };
                assert_eq!(cache.get_or_load("k", HOUR, loader).await.unwrap(), 7);
                let bulk =
                    |keys: Vec<&'static str>| async { Loaded::Ok(keys.into_iter().zip([1; 2])) };
                let values = cache.get_or_load_many(&["k", "l"], HOUR, bulk).await.unwrap();
                assert_eq!(values, [Some(7), Some(1)]);
            }));
        }
    }
    for task in tasks {
        task.await.unwrap();
    }
    assert_eq!(loads.load(Relaxed), 1);
}

#[test]
fn threads_load_once_and_a_deletion_during_a_load_wins() {
    let (server, loads) = (server(&[]), AtomicU32::new(0));
    let cache = connect(patient(server.address()));
    let loader = || {
        std::thread::sleep(HOUR / 36_000);
        Loaded::Ok(loads.fetch_add(1, Relaxed))
    };
    std::thread::scope(|scope| {
        for _ in 0..32 {
            scope.spawn(|| assert_eq!(cache.get_or_load("k", HOUR, loader).unwrap(), 0));
        }
    });
    let deleting = || cache.delete("gone").execute().map(|_| 1);
    assert_eq!(cache.get_or_load("gone", HOUR, deleting).unwrap(), 1);
    assert_eq!(cache.get::<u32>("gone").execute().unwrap(), None);
}

#[test]
fn old_values_and_absences_are_served_as_the_options_say() {
    let server = server(&[]);
    let cache = connect(patient(server.address()));
    let failing = || Loaded::<u32>::Err("the database is down");
    let options =
        LoadOptions::new(HOUR).stale_if_error(HOUR).stale_while_refresh(HOUR).absent_ttl(HOUR);
    assert_eq!(cache.get_or_load("k", options, failing).unwrap_err().kind(), ErrorKind::Loader);
    assert_eq!(cache.get_or_load("k", options, || Loaded::Ok(1)).unwrap(), 1);
    cache.expire("k", HOUR / 2).execute().unwrap();
    assert_eq!(cache.get_or_load("k", options, failing).unwrap(), 1);
    let nested = || cache.get_or_load("k", options, || Loaded::Ok(100)).map(|old| old + 1);
    assert_eq!(cache.get_or_load("k", options, nested).unwrap(), 2);
    assert!(cache.mark_stale("k").execute().unwrap());
    assert_eq!(cache.get_or_load("k", options, failing).unwrap(), 2);
    assert_eq!(cache.get_or_load("k", options, nested).unwrap(), 3);
    for (found, missing) in [(vec![("a", 4)], vec!["a", "b"]), (vec![], vec![])] {
        let values = cache.get_or_load_many(&["a", "b", "k"], options, |keys| {
            assert_eq!(keys, missing);
            Loaded::Ok(found.clone())
        });
        assert_eq!(values.unwrap(), [Some(4), None, Some(3)]);
    }
    assert_eq!(cache.get::<String>("b").execute().unwrap(), None);
}

#[test]
fn loaded_values_are_near_cached_until_they_are_marked_stale_in_a_cluster() {
    let flags = ["--replicas", "3", "--write-quorum", "2", "--read-quorum", "2"];
    let cluster = Cluster::form(3, &flags);
    let (mut config, mut near) = (patient(cluster.nodes[0].address()), NearCache::default());
    let other = connect(config.clone());
    (near.reads_per_second, near.tracked_ttl) = (0, HOUR);
    config.near_cache = Some(near);
    let cache = connect(config);
    for round in 0..3_u32 {
        let before = cache.counters().near_hits;
        wait_for("the new value in the near cache", || {
            cache.get_or_load("k", HOUR, || Loaded::Ok(round)).unwrap() == round
                && cache.counters().near_hits > before + 2
        });
        assert_eq!(cache.counters().loads, u64::from(round) + 1);
        assert!(other.mark_stale("k").execute().unwrap());
    }
}

#[test]
fn only_an_item_near_its_expiry_is_refreshed_early() {
    let server = server(&[]);
    let cache = connect(patient(server.address()));
    let get = |options: LoadOptions| cache.get_or_load("k", options, || Loaded::Ok(2)).unwrap();
    let early = LoadOptions::new(HOUR).refresh_early(HOUR / 3);
    cache.set("k", 1).ttl(HOUR / 2).execute().unwrap();
    assert!((0..100).all(|_| get(early) == 1));
    cache.expire("k", HOUR / 6).execute().unwrap();
    assert!((0..100).all(|_| get(HOUR.into()) == 1));
    // Each call now has a chance of one half.
    assert!((0..100).any(|_| get(early) == 2));
    assert!((0..100).all(|_| get(early) == 2));
    assert_eq!(cache.counters().loads, 1);
}

#[test]
fn jitter_shortens_ttls_by_at_most_its_fraction() {
    let server = server(&[]);
    let cache = connect(patient(server.address()));
    let mut minutes = Vec::from_iter((0..200).map(|number: u32| {
        let (key, options) = (number.to_string(), LoadOptions::new(HOUR).jitter(0.5));
        cache.get_or_load(&key, options, || Loaded::Ok(1)).unwrap();
        cache.get_item::<u32>(key).execute().unwrap().unwrap().ttl.unwrap().as_secs() / 60
    }));
    minutes.sort_unstable();
    assert!((29..35).contains(&minutes[0]) && (55..=60).contains(&minutes[199]), "{minutes:?}");
}
