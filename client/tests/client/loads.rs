//! `get_or_load` and its options.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use ringlane_client::machine::{Operation, Request};
use ringlane_client::{Client, ErrorKind, LoadOptions, NearCache, Reply, Ttl};
use ringlane_harness::cluster::Cluster;
use ringlane_harness::wait_for;

use crate::{HOUR, both, connect, patient, server};

type Loaded<T = u32> = Result<T, &'static str>;

const QUORUMS: [&str; 6] = ["--replicas", "3", "--write-quorum", "2", "--read-quorum", "2"];

/// Options under which no caller gives up on a slow one.
fn unhurried() -> LoadOptions {
    LoadOptions::new(HOUR).lease(HOUR).wait(HOUR / 60)
}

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
                assert_eq!(cache.get_or_load("k", unhurried(), loader).await.unwrap(), 7);
                let bulk =
                    |keys: Vec<&'static str>| async { Loaded::Ok(keys.into_iter().zip([1; 2])) };
                let values = cache.get_or_load_many(&["k", "l"], unhurried(), bulk).await.unwrap();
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
            scope.spawn(|| assert_eq!(cache.get_or_load("k", unhurried(), loader).unwrap(), 0));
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
    let cluster = Cluster::form(3, &QUORUMS);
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

both!(a_cached_absence_is_a_missing_key, |open, run| {
    let (server, cluster) = (server(&[]), Cluster::form(3, &QUORUMS));
    for address in [server.address(), cluster.nodes[0].address()] {
        let (cache, other) = (open!(patient(address)).unwrap(), connect(patient(address)));
        let is_stored =
            |key| other.command(&["EXISTS", key]).execute().unwrap() == Reply::Integer(1);
        let absent = |key| {
            let options = unhurried().absent_ttl(HOUR);
            other.get_or_load_optional(key, options, || Loaded::<Option<u8>>::Ok(None)).unwrap();
            assert!(is_stored(key));
            key
        };
        assert!(!run!(cache.exists(absent("a"))).unwrap());
        assert_eq!(run!(cache.ttl("a")).unwrap(), Ttl::Missing);
        // A new TTL must not prolong the absence.
        assert!(!run!(cache.persist("a")).unwrap() && !is_stored("a"));
        assert!(!run!(cache.touch(absent("a"), HOUR)).unwrap() && !is_stored("a"));
        assert!(!run!(cache.expire(absent("a"), HOUR)).unwrap() && !is_stored("a"));
        assert_eq!(run!(cache.get_and_touch::<u8>(absent("a"), HOUR)).unwrap(), None);
        assert!(!is_stored("a"));
        assert_eq!(run!(cache.get_and_delete::<u8>(absent("a"))).unwrap(), None);
        assert!(run!(cache.add(absent("b"), 1)).unwrap() && !run!(cache.add("b", 2)).unwrap());
        assert_eq!(run!(cache.incr(absent("c"), 2)).unwrap(), 2);
        assert_eq!(run!(cache.decr(absent("d"), 2)).unwrap(), 0);
        assert!(!run!(cache.append(absent("e"), 3)).unwrap());
        assert!(!run!(cache.prepend("e", 3)).unwrap() && !run!(cache.replace("e", 3)).unwrap());
        let values = run!(cache.get_many(["b", "c", "d", "e"])).unwrap();
        assert_eq!(values, [Some(1), Some(2), Some(0), None]);
        assert!(is_stored("e"), "the absence stays cached");
        let (key, counter) = (absent("f"), &other);
        std::thread::scope(|scope| {
            for _ in 0..8 {
                scope.spawn(move || counter.incr(key, 1).execute().unwrap());
            }
        });
        assert_eq!(run!(cache.get(key)).unwrap(), Some(8));
    }
});

#[test]
fn the_refresh_of_a_dead_caller_is_taken_over() {
    let (server, cluster) = (server(&[]), Cluster::form(3, &QUORUMS));
    for address in [server.address(), cluster.nodes[0].address()] {
        let cache = connect(patient(address));
        let options = LoadOptions::new(HOUR).stale_while_refresh(HOUR).lease(HOUR / 360_000);
        cache.set("marked", 1).execute().unwrap();
        cache.mark_stale("marked").execute().unwrap();
        cache.set("expired", 1).ttl(HOUR / 2).execute().unwrap();
        for key in ["marked", "expired"] {
            let lease = Request::new(Operation::LeaseGet { refresh_below: HOUR }, key.as_bytes());
            assert!(cache.request(lease.with_ttl(HOUR)).execute().unwrap().has_won);
            let get = || cache.get_or_load(key, options, || Loaded::Ok(2)).unwrap();
            assert_eq!(get(), 1);
            wait_for("the takeover", || get() == 2);
            assert_eq!(cache.get(key).execute().unwrap(), Some(2));
        }
    }
}

/// The version of a key's placeholder or item, which must be leased.
fn leased_version(cache: &ringlane_client::blocking::Client, key: &str) -> u64 {
    let read = Request::new(Operation::LeaseGet { refresh_below: HOUR }, key.as_bytes());
    let response = cache.request(read.with_ttl(HOUR)).execute().unwrap();
    assert!(!response.has_won, "the lease of {key} has ended");
    response.version.unwrap()
}

/// Returns after so many renewals that the first lease would have expired.
fn outlast_lease(cache: &ringlane_client::blocking::Client, keys: &[&str]) {
    for _ in 0..4 {
        let before = Vec::from_iter(keys.iter().map(|key| leased_version(cache, key)));
        let is_renewed = |(key, old): (&&str, &u64)| leased_version(cache, key) != *old;
        wait_for("a renewal", || keys.iter().zip(&before).all(is_renewed));
    }
}

#[test]
fn a_slow_loader_keeps_its_leases_and_a_deletion_still_wins() {
    let (server, cluster) = (server(&[]), Cluster::form(3, &QUORUMS));
    for address in [server.address(), cluster.nodes[0].address()] {
        let (cache, other) = (connect(patient(address)), connect(patient(address)));
        cache.set("marked", 0).execute().unwrap();
        cache.mark_stale("marked").execute().unwrap();
        let keys = ["missing", "marked", "deleted"];
        let loader = |missing: Vec<&'static str>| {
            assert_eq!(missing, keys);
            outlast_lease(&other, &keys);
            other.delete("deleted").execute().unwrap();
            Loaded::Ok(keys.map(|key| (key, 1_u32)))
        };
        cache.get_or_load_many(&keys, unhurried().lease(HOUR / 1800), loader).unwrap();
        assert_eq!(other.get_many(keys).execute().unwrap(), [Some(1), Some(1), None]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_loader_keeps_its_lease_on_tokio() {
    let server = server(&[]);
    let cache = Client::connect(patient(server.address())).await.unwrap();
    let other = connect(patient(server.address()));
    let loader = || async {
        let slow = tokio::task::spawn_blocking(move || outlast_lease(&other, &["k"]));
        slow.await.map(|()| 1_u32)
    };
    cache.get_or_load("k", unhurried().lease(HOUR / 1800), loader).await.unwrap();
    assert_eq!(cache.get::<u32>("k").await.unwrap(), Some(1));
}

#[test]
fn a_value_that_is_too_large_to_store_releases_its_lease() {
    let server = server(&[]);
    let cache = connect(patient(server.address()));
    let value = cache.get_or_load("k", unhurried(), || Loaded::Ok(vec![0_u8; 2 << 20])).unwrap();
    assert_eq!(value.len(), 2 << 20);
    let lease = Request::new(Operation::LeaseGet { refresh_below: HOUR }, b"k");
    assert!(cache.request(lease.with_ttl(HOUR)).execute().unwrap().has_won);
}
