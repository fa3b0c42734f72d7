//! Tests the quotas of one address or user, and that other clients are still served.

use std::net::SocketAddr;
use std::time::Instant;

use socket2::{Domain, Socket, Type};

use super::*;

const REFUSED: &str = "ERROR Too many open connections";

/// A client at another address than the scene's own.
struct Guest(BufReader<TcpStream>);

impl Guest {
    fn connect(scene: &Scene) -> Self {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.bind(&SocketAddr::from(([127, 0, 0, 2], 0)).into()).unwrap();
        socket.connect(&scene.0.address().into()).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        Self(BufReader::new(socket.into()))
    }

    fn logged_in(scene: &Scene, user: &str) -> Self {
        let mut guest = Self::connect(scene);
        assert_eq!(guest.ask(&format!("AUTH {user} secret")), "+OK");
        guest
    }

    /// The server may have closed.
    fn send(&mut self, bytes: &[u8]) {
        let _ = self.0.get_mut().write_all(bytes);
    }

    /// Empty if the server has closed.
    fn line(&mut self) -> String {
        let mut line = String::new();
        let _ = self.0.read_line(&mut line);
        line.trim_end().into()
    }

    fn ask(&mut self, line: &str) -> String {
        self.send(&commands(line));
        self.line()
    }
}

/// The sum of a statistic over the cores.
fn stat(scene: &Scene, name: &str) -> u64 {
    let stats = scene.text("root", "stats cores\r\n");
    let value = |line: &str| line.split_once(&format!(":{name} "))?.1.parse::<u64>().ok();
    stats.lines().filter_map(value).sum()
}

fn add_user(scene: &Scene, quota: &str) {
    let line = format!("ACL SETUSER new on >secret ~* +@all {quota}");
    assert_eq!(scene.redis("root", &line), "+OK");
}

#[test]
fn an_address_has_so_many_connections_and_so_many_that_have_not_logged_in() {
    let flags = ["--address-connections", "4", "--address-handshakes", "2"];
    let scene = Scene::start(&flags);
    let mut first = [(); 2].map(|()| Guest::connect(&scene));
    first.iter_mut().for_each(|guest| assert!(guest.ask("PING").starts_with("-NOAUTH")));
    assert_eq!(Guest::connect(&scene).line(), REFUSED);
    first.iter_mut().for_each(|guest| assert_eq!(guest.ask("AUTH root secret"), "+OK"));
    let _others = [(); 2].map(|()| Guest::logged_in(&scene, "root"));
    assert_eq!(Guest::connect(&scene).line(), REFUSED);
    assert_eq!(stat(&scene, "quota_refusals"), 2);
    drop(first);
    assert!(soon(|| Guest::connect(&scene).ask("AUTH root secret") == "+OK"));
}

#[test]
fn an_address_loses_the_connections_that_buffer_too_much() {
    let scene = Scene::start(&["--address-memory", "2MiB"]);
    let mut modest = Guest::logged_in(&scene, "root");
    let queued = commands(&format!("SET key {}", "v".repeat(1000))).repeat(900);
    let mut guests = [(); 6].map(|()| Guest::logged_in(&scene, "root"));
    let fits = guests.each_mut().map(|guest| {
        assert_eq!(guest.ask("MULTI"), "+OK");
        guest.send(&queued);
        (0..900).all(|_| guest.line() == "+QUEUED")
    });
    // A second one fits or not by the size of its reads, which count too.
    assert!(fits[0] && fits.iter().filter(|fits| **fits).count() <= 2, "{fits:?}");
    assert_eq!(modest.ask("PING"), "+PONG");
}

#[test]
fn an_address_has_so_many_requests_in_flight_and_one_for_each_connection() {
    let [near, far] = Scene::cluster(&["--address-requests", "8"]);
    let mut guests = [(); 4].map(|()| Guest::logged_in(&near, "root"));
    let gets: Vec<u8> = (0..200).flat_map(|key| commands(&format!("GET key{key}"))).collect();
    far.0.signal("STOP");
    guests.iter_mut().for_each(|guest| guest.send(&gets));
    std::thread::sleep(Duration::from_millis(200));
    let begun = stat(&near, "requests");
    far.0.signal("CONT");
    // The requests before the first key of the other node have completed.
    assert!(begun < 60, "{begun} requests were begun");
    guests.iter_mut().for_each(|guest| (0..200).for_each(|_| assert_eq!(guest.line(), "$-1")));
}

#[test]
fn a_user_has_so_many_connections() {
    let scene = Scene::start(&[]);
    add_user(&scene, "connections=2");
    let [mut one, other] = [(); 2].map(|()| Guest::logged_in(&scene, "new"));
    assert_eq!(scene.redis("new", "PING"), "-ERR -NOAUTH");
    assert_eq!(one.ask("AUTH new secret"), "+OK", "it has its place");
    assert_eq!(one.ask("AUTH root secret"), "+OK");
    let _third = Guest::logged_in(&scene, "new");
    drop(other);
    assert!(soon(|| scene.redis("new", "PING") == "+PONG"));
}

#[test]
fn a_user_is_held_to_its_rate_on_all_connections_together_and_loses_nothing() {
    let scene = Scene::start(&["--address-requests", "1"]);
    add_user(&scene, "rate=1000");
    let (begun, long) = (Instant::now(), "v".repeat(100_000));
    let repeated = |user: &str, lines: &str, replies: &str, times| {
        let reported = scene.redis(user, &vec![lines; times].join(", "));
        assert_eq!(reported, vec![replies; times].join(" "));
    };
    std::thread::scope(|scope| {
        scope.spawn(|| repeated("new", "PING", "+PONG", 300));
        scope.spawn(|| repeated("new", "EXISTS a b c d e", ":0", 60));
        scope.spawn(|| repeated("new", "MULTI, DEL a b, EXEC", "+OK +QUEUED *1 :0", 100));
        scope.spawn(|| (0..100).for_each(|_| repeated("new", "PING", "+PONG", 1)));
        scope.spawn(|| repeated("new", &format!("SET long {long}"), "+OK", 20));
        scope.spawn(|| repeated("root", "PING", "+PONG", 1000));
    });
    assert!(
        begun.elapsed() > Duration::from_millis(950),
        "1,120 requests in {:?}",
        begun.elapsed()
    );
    assert!(stat(&scene, "quota_waits") > 0);
}

#[test]
fn transactions_and_their_keys_count_towards_the_rate() {
    let scene = Scene::start(&[]);
    add_user(&scene, "rate=1000");
    let keys: String = (0..100).map(|key| format!(" {key}")).collect();
    for (command, times) in [("DEL a b c d".into(), 150), (format!("DEL{keys}"), 7)] {
        let begun = Instant::now();
        let reported =
            scene.redis("new", &vec![format!("MULTI, {command}, EXEC"); times].join(", "));
        assert_eq!(reported.matches("*1 :0").count(), times);
        assert!(begun.elapsed() > Duration::from_millis(450), "{command}: {:?}", begun.elapsed());
    }
}

#[test]
fn a_user_far_above_its_rate_keeps_no_connections_until_it_gets_another_rate() {
    let scene = Scene::start(&[]);
    add_user(&scene, "rate=10");
    assert_eq!(scene.redis("new", &format!("WATCH{}, PING", " key".repeat(1000))), "+OK");
    assert_eq!(scene.redis("new", "PING"), "-ERR -NOAUTH");
    add_user(&scene, "rate=20");
    assert_eq!(scene.redis("new", "PING"), "+PONG");
}

#[test]
fn connections_that_come_and_go_close_no_stranger() {
    let scene = Scene::start(&["-c", "16"]);
    let mut patient = [(); 2].map(|()| Guest::connect(&scene));
    (0..100).for_each(|_| assert!(scene.talk(b"").is_empty()));
    patient.iter_mut().for_each(|guest| assert_eq!(guest.ask("AUTH root secret"), "+OK"));
}
