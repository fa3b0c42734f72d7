//! Tests that flooding the log output neither fills the disk nor blocks the threads that log.

use std::net::{TcpStream, UdpSocket};
use std::time::Duration;

use ringlane_harness::cluster::{CLUSTER_PORT, Node};
use ringlane_harness::{Client, Process, full_pipe, loopback, private_file, ringlane, wait_for};

use super::alone;

/// Nothing that others do makes a node say more than this in a minute.
const SAID_BYTES_MAX: usize = 32 << 10;

#[test]
fn datagrams_that_are_refused_leave_a_few_lines_each_minute() {
    let key = private_file("log-flooding.key", "a secret that the outsider lacks\n");
    let key = key.to_str().expect("a path in UTF-8");
    for flags in [&["--cluster-key-file", key][..], &[]] {
        let node = alone("logs", flags);
        let before = node.log().len();
        let socket = UdpSocket::bind("127.0.0.1:0").expect("a free port");
        let to = (node.address().ip(), CLUSTER_PORT);
        for magic in [b"RLg1", b"RLg4"] {
            for kind in 0..6u8 {
                let datagram = [&magic[..], &[kind], &[1; 120]].concat();
                for _ in 0..5_000 {
                    socket.send_to(&datagram, to).expect("loopback takes datagrams");
                }
            }
        }
        // Once the node replies, it has read all datagrams.
        assert_eq!(node.client().ask("get a"), "END");
        std::thread::sleep(Duration::from_millis(300));
        let said = node.log().len() - before;
        assert!(said < SAID_BYTES_MAX, "{said} bytes for 60,000 datagrams");
        assert_eq!(node.client().ask("get a"), "END");
    }
}

#[test]
fn a_log_that_nobody_reads_holds_nobody_up() {
    let (_unread, stderr) = full_pipe();
    let ip = loopback();
    let mut command = ringlane();
    command
        .args(["-l", &ip.to_string(), "-p", "11311", "-m", "64", "-t", "1", "--log", "debug"])
        .args(["--cluster-listen", &format!("{ip}:{CLUSTER_PORT}")]);
    let mut node = Process::spawn_with_stderr(&mut command, stderr);
    node.wait_until_listening((ip, 11311).into());
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a free port");
    for _ in 0..1000 {
        socket.send_to(&[b"RLg4", &[0u8; 200][..]].concat(), (ip, CLUSTER_PORT)).expect("sent");
    }
    let mut client = Client::new(TcpStream::connect((ip, 11311)).expect("it takes clients"));
    assert_eq!(client.ask("get a"), "END");
    // What gossips works, too: it is asked to leave the cluster, and its last words are not waited
    // for.
    node.signal("TERM");
    node.wait();
}

/// Connections that the node of the next test may have, and what it demands besides.
const CONNECTIONS_MAX: u64 = 40;
/// What `ringlane` asks for with this many connections, one core, links and an admin port.
const FILES_MAX: u64 = CONNECTIONS_MAX + 64 + 96 + 24 + 2 + 256;

#[test]
fn accepting_pauses_while_no_descriptor_is_left_and_goes_on_when_one_is() {
    let connections_max = CONNECTIONS_MAX.to_string();
    let flags = ["-m", "64", "-t", "1", "-c", &connections_max];
    let node = alone("files", &flags[4..]);
    let files = std::fs::read_dir(format!("/proc/{}/fd", node.pid())).expect("it runs").count();
    drop(node);
    // It demands files for links, which it does not have; others are inherited in their place.
    let inherited = FILES_MAX - files as u64 - 4;
    let script = format!(
        "ulimit -n {FILES_MAX} && for i in $(seq {inherited}); do exec {{fd}}</dev/null; done && \
         exec \"$0\" \"$@\""
    );
    let mut node = Node::new_at(loopback(), &["bash", "-c", &script], "files", None, &flags);
    node.start();
    wait_for("the node to found its cluster", || node.client().ask("get a") == "END");
    let mut patient = node.client();
    assert_eq!(patient.ask("get a"), "END");
    let (said, used) = (node.log().len(), node.process().cpu_time());
    let waiting: Vec<TcpStream> = (0..16)
        .map(|_| TcpStream::connect(node.address()).expect("the backlog takes it"))
        .collect();
    std::thread::sleep(Duration::from_secs(2));
    let used = node.process().cpu_time() - used;
    let said = node.log().len() - said;
    assert!(said < SAID_BYTES_MAX, "{said} bytes in two seconds");
    assert!(used < Duration::from_secs(1), "{used:?} of processor time for doing nothing");
    assert!(node.log().contains("pausing before accepting more connections"), "{}", node.log());
    assert_eq!(patient.ask("get a"), "END", "who was there before does not suffer");
    for stream in waiting {
        assert_eq!(Client::new(stream).ask("get a"), "END", "who waited is served");
    }
}
