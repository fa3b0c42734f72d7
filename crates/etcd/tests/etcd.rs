//! Tests the client against a real etcd.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::time::Instant;

use ringlane_etcd::{Client, Election, Error, LEASE_TTL, Lease, Options, Standing, Watch};
use ringlane_harness::authority::Authority;
use ringlane_harness::etcd::Etcd;
use ringlane_harness::{PATIENCE, free_port, private_file, require, wait_for};

fn options(etcd: &Etcd) -> Options {
    Options::new(vec![etcd.url().into()])
}

/// A client whose requests do not time out on a busy machine.
fn patient(options: &Options) -> Client {
    Client::with_timeout(options, PATIENCE).unwrap()
}

fn client(etcd: &Etcd) -> Client {
    patient(&options(etcd))
}

fn value(client: &Client, key: &str) -> Option<String> {
    client.get(key).unwrap().map(|entry| String::from_utf8(entry.value).unwrap())
}

#[test]
fn conditional_writes_and_leases_stay_below_the_prefix() {
    let etcd = require!(Etcd::start(), "etcd");
    let client = client(&etcd);
    etcd.ctl(&["put", "/cache2/a", "of another cluster"]);
    let [first, second] = [(); 2].map(|()| client.grant(LEASE_TTL * 10).unwrap());
    let won = client.put_if_absent("a", b"1", first).unwrap();
    assert_eq!((won.lease, &*etcd.get("/cache/a")), (Some(first), "1"));
    assert_eq!(client.put_if_absent("a", b"2", second), Ok(won.clone()));
    assert_eq!(client.put_if(&[("a", won.revision - 1)], "b", b"no", None), Ok(false));
    assert_eq!(client.put_if(&[("a", won.revision), ("b", 0)], "b", b"yes", None), Ok(true));
    assert_eq!(Vec::from_iter(client.list("").unwrap().0.into_keys()), ["a", "b"]);
    assert_eq!(client.delete_if("b", won.revision), Ok(false));
    assert_eq!(client.renew(first), Ok(true));
    assert_eq!((client.revoke(first), client.revoke(first)), (Ok(()), Ok(())));
    assert_eq!((client.renew(first), value(&client, "a")), (Ok(false), None));
}

#[test]
fn a_dead_endpoint_is_passed_over() {
    let mut etcd = require!(Etcd::start(), "etcd");
    let dead = format!("http://127.0.0.1:{}", free_port());
    let client = Client::new(&Options::new(vec![dead.clone(), etcd.url().into()])).unwrap();
    wait_for("a write", || client.put("a", b"1", None).is_ok());
    etcd.signal("STOP");
    wait_for("a timeout", || match client.get("a") {
        Err(Error::Unreachable(why)) => why.contains(&dead) && why.contains("timeout"),
        _ => false,
    });
    etcd.restart();
    wait_for("a reply", || client.get("a").is_ok_and(|entry| entry.is_some()));
}

#[test]
fn an_endless_reply_is_cut_off() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let server = std::thread::spawn(move || {
        let (mut socket, _) = listener.accept().unwrap();
        assert!(socket.read(&mut [0; 4096]).unwrap() > 0);
        socket.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 999999999\r\n\r\n").unwrap();
        (0..900).take_while(|_| socket.write_all(&[b'x'; 1 << 20]).is_ok()).count()
    });
    let error = patient(&Options::new(vec![url])).get("a").unwrap_err();
    assert!(error.to_string().contains("exceeds 16 MiB"), "{error}");
    assert!(server.join().unwrap() < 100, "the client has read on");
}

#[test]
fn unusable_options_are_explained_without_the_password() {
    let complaint = |url: &str, ca: Option<&str>| {
        let options = Options { ca: ca.map(Into::into), ..Options::new(vec![url.into()]) };
        Client::new(&options).err().expect(url).to_string()
    };
    let with_login = complaint("http://me:hunter2@127.0.0.1:1", None);
    assert!(with_login.contains("--etcd-login-file") && !with_login.contains("hunter2"));
    for url in ["127.0.0.1:1", "ftp://127.0.0.1", "http://127.0.0.1/v3", "http://127.0.0.1:x", ""] {
        assert!(complaint(url, None).contains("is not a URL"), "{url}");
    }
    assert!(complaint("https://127.0.0.1:1", None).contains("needs --etcd-ca"));
    assert!(complaint("http://127.0.0.1:1", Some("ca.pem")).contains("not encrypted"));
    let empty = private_file("etcd-empty-ca", "");
    assert!(complaint("https://127.0.0.1:1", empty.to_str()).contains("no complete certificate"));
}

#[test]
fn tls_needs_both_certificates_and_picks_up_a_renewed_one() {
    let (authority, other) = (Authority::new(), Authority::new());
    let mut etcd = require!(Etcd::start_with_tls(&authority), "etcd");
    let plain = options(&etcd);
    let with = |ca: String, cert: Option<String>| Options {
        ca: Some(ca.into()),
        cert: cert.map(Into::into),
        ..plain.clone()
    };
    let fails = |options| patient(&options).get("a").is_err();
    assert!(fails(with(other.file(), Some(authority.issue("client")))));
    assert!(fails(with(authority.file(), None)));
    let mismatched = with(authority.file(), Some(authority.issue("client")));
    let mismatched = Options { key: Some(other.issue("client").into()), ..mismatched };
    assert!(Client::new(&mismatched).err().unwrap().to_string().contains("does not fit"));

    let expired = with(authority.file(), Some(authority.issue_until("client", 2001)));
    let client = patient(&expired);
    assert!(client.get("a").is_err());
    authority.issue("client");
    wait_for("the new certificate", || client.put("a", b"1", None).is_ok());
    assert_eq!(etcd.get("/cache/a"), "1");
    etcd.require_login("app", "secret", "/cache/");
    let refusal = client.get("a").unwrap_err().to_string();
    assert!(refusal.contains("CommonName"), "{refusal}");
}

#[test]
fn a_login_is_repeated_when_its_token_has_become_invalid() {
    let mut etcd = require!(Etcd::start(), "etcd");
    let file = private_file("etcd-login", "app:first:secret\n");
    let client = patient(&Options { login_file: Some(file), ..options(&etcd) });
    assert_eq!(client.put("a", b"1", None), Ok(()));
    etcd.require_login("app", "first:secret", "/cache/");
    let mut watch = Watch::new(client.clone(), "");
    assert_eq!(watch.wait().unwrap().len(), 1);
    let anonymous = self::client(&etcd).get("a").unwrap_err();
    assert!(anonymous.to_string().contains("--etcd-login-file"), "{anonymous}");

    etcd.ctl(&["user", "delete", "app"]);
    etcd.ctl(&["user", "add", "app:second"]);
    etcd.ctl(&["user", "grant-role", "app", "app"]);
    let wrong = client.get("a").unwrap_err();
    assert!(matches!(wrong, Error::Refused { .. }) && !format!("{wrong:?}").contains("secret"));
    private_file("etcd-login", "app:second\r\n");
    etcd.ctl(&["put", "/cache/b", "2"]);
    assert_eq!(watch.wait().unwrap().len(), 2, "a watch logs in, too");
    assert_eq!(value(&client, "b").as_deref(), Some("2"));
}

#[test]
fn a_watch_resumes_after_compaction_and_after_a_wipe() {
    let mut etcd = require!(Etcd::start(), "etcd");
    let client = client(&etcd);
    let mut watch = Watch::new(client.clone(), "nodes/");
    let mut keys = || watch.wait().map(|entries| Vec::from_iter(entries.keys().cloned()).join(" "));
    client.put("nodes/a", b"", None).unwrap();
    assert_eq!(keys().unwrap(), "nodes/a");
    etcd.ctl(&["del", "/cache/nodes/a"]);
    for key in ["nodes/b", "other", "nodes/c"] {
        client.put(key, b"", None).unwrap();
    }
    etcd.ctl(&["compact", &client.list("").unwrap().1.to_string()]);
    assert_eq!(keys().unwrap(), "nodes/b nodes/c");
    etcd.ctl(&["del", "/cache/nodes/b"]);
    assert_eq!(keys().unwrap(), "nodes/c");

    etcd.wipe();
    wait_for("the empty list", || keys().is_ok_and(|keys| keys.is_empty()));
    client.put("nodes/d", b"", None).unwrap();
    assert_eq!(keys().unwrap(), "nodes/d");
}

#[test]
fn each_of_many_keys_has_one_leader_and_passes_on() {
    let etcd = require!(Etcd::start(), "etcd");
    let keys = Vec::from_iter((0..150).map(|number| format!("leaders/{number}")));
    let [a, b] = ["a", "b"].map(|name| Election::start(client(&etcd), name).unwrap());
    let leads = |it: &Election, key: &String| it.standing(key) == Standing::Leader;
    a.campaign(&keys);
    b.campaign(&keys);
    wait_for("one leader for each key", || keys.iter().all(|key| leads(&a, key) != leads(&b, key)));
    a.campaign(&keys[..1]);
    wait_for("the keys that a has given up", || keys[1..].iter().all(|key| leads(&b, key)));
    assert_eq!((a.standing(&keys[1]), &*etcd.get("/cache/leaders/1")), (Standing::Follower, "b"));
    drop(b);
    wait_for("the key of b", || leads(&a, &keys[0]));
    wait_for("the other keys to go", || etcd.keys("/cache/leaders/").len() == 1);
}

#[test]
fn a_leader_that_stops_renewing_has_a_successor_when_its_lease_ends() {
    let etcd = require!(Etcd::start(), "etcd");
    let (client, begun) = (client(&etcd), Instant::now());
    let mut lease = Lease::default();
    wait_for("a leader", || {
        client.put_if_absent("leaders/a", b"killed", lease.maintain(&client).unwrap()).is_ok()
    });
    let election = Election::start(client, "successor").unwrap();
    election.campaign(["leaders/a"]);
    wait_for("a successor", || election.standing("leaders/a") == Standing::Leader);
    assert!(begun.elapsed() >= LEASE_TTL, "{:?}", begun.elapsed());
}

#[test]
fn an_outage_ends_leadership_with_the_lease() {
    let mut etcd = require!(Etcd::start(), "etcd");
    let [a, b] = ["a", "b"].map(|name| Election::start(client(&etcd), name).unwrap());
    let begun = Instant::now();
    a.campaign(["key"]);
    wait_for("a leader", || a.standing("key") == Standing::Leader);
    b.campaign(["key"]);
    assert_eq!(b.standing("key"), Standing::Follower);
    etcd.kill();
    wait_for("the outage to show", || b.standing("key") == Standing::Unreachable);
    assert!(matches!(b.error(), Some(Error::Unreachable(_))));
    assert!(a.standing("key") == Standing::Leader || begun.elapsed() >= LEASE_TTL);
    wait_for("the lease to end", || a.standing("key") == Standing::Unreachable);
    etcd.wipe();
    wait_for("a leader and a follower", || {
        let standings = [a.standing("key"), b.standing("key")];
        standings.contains(&Standing::Leader) && standings.contains(&Standing::Follower)
    });
}
