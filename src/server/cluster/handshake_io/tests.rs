//! Tests the handshake between nodes over real sockets, including mismatched, replayed and silent
//! peers.
use std::net::SocketAddr;

use crate::server::control::tasks::TcpListener;
use futures_lite::future::zip;

use super::*;
use ringlane_cluster_types::fingerprint::ClusterFingerprint;
use ringlane_cluster_types::identity::{Boot, NodeKey};
use ringlane_cluster_types::keys::AuthKey;
use ringlane_cluster_types::link::{ClientEndpoint, Peer, VERSION};
use ringlane_cluster_types::quorum::Replication;
use ringlane_ring::RingParameters;

fn party(id: &str, cluster: &str, key: Option<&[u8]>) -> Arc<Party> {
    Arc::new(Party {
        id: id.into(),
        boot: Boot(1),
        core_count: 2,
        hash_seed: 7,
        frame_bytes_max: 1 << 20,
        clients: ClientEndpoint::default(),
        link_version: VERSION,
        affiliation: Default::default(),
        terms: ClusterFingerprint::new(cluster, RingParameters::default(), Replication::default()),
        key: key.map(|key| AuthKey::from_file_contents(key).into()),
        listed: None,
    })
}

/// The ids of the node that dials and the one that is dialled.
fn ids() -> [&'static str; 2] {
    if NodeKey::of("a") < NodeKey::of("b") { ["a", "b"] } else { ["b", "a"] }
}

fn a_dial(address: SocketAddr) -> Dial {
    let peer = Peer { node: NodeKey::of(ids()[1]), core: 1 };
    Dial { link: LinkId { core: 0, peer }, address, serial: 1 }
}

/// Both sides' outcomes over a real connection.
async fn meet(
    dialler: Arc<Party>,
    acceptor: Arc<Party>,
) -> (Result<Established, EstablishError>, Result<Established, EstablishError>) {
    let listener = TcpListener::bind(([127, 0, 0, 1], 0)).expect("a free port");
    let address = listener.get_ref().local_addr().expect("its address");
    zip(dial(dialler, &a_dial(address), 0), async {
        reply(acceptor, listener.accept().await.expect("a connection").0, |_| true).await
    })
    .await
}

#[test]
fn two_nodes_with_the_same_key_meet_and_their_connection_carries_on() {
    tasks::run(async {
        for key in [None, Some(&b"secret"[..])] {
            let [a, b] = ids().map(|id| party(id, "test", key));
            let (dialled, replied) = meet(a, b).await;
            let ((ours, session), (theirs, _)) = (dialled.expect("met"), replied.expect("met"));
            assert_eq!(&*session.id, ids()[1]);
            let [mut ours, mut theirs] =
                [ours, theirs].map(|it| TcpStream::new(it.into()).expect("a socket"));
            ours.write_all(b"frames").await.expect("written");
            let mut read = [0; 6];
            theirs.read_exact(&mut read).await.expect("read");
            assert_eq!(&read, b"frames", "nothing of them was swallowed");
        }
    });
}

#[test]
fn nodes_that_do_not_belong_together_part_and_both_know_why() {
    tasks::run(async {
        let [a, b] = ids();
        let (one, two) = (Some(&b"one"[..]), Some(&b"two"[..]));
        for (dialler, acceptor, reason) in [
            (party(a, "test", one), party(b, "test", two), HandshakeRefusal::Key),
            (party(a, "test", None), party(b, "test", two), HandshakeRefusal::Key),
            (party(a, "test", one), party(b, "test", None), HandshakeRefusal::Key),
            (party(a, "elsewhere", one), party(b, "test", one), HandshakeRefusal::Cluster),
        ] {
            let (dialled, replied) = meet(dialler, acceptor).await;
            let (dialled, replied) = (dialled.unwrap_err(), replied.unwrap_err());
            assert!(
                matches!(&replied, EstablishError::Handshake(HandshakeError::Refused(r)) if *r == reason),
                "{replied:?}"
            );
            assert!(
                matches!(&dialled, EstablishError::Handshake(HandshakeError::RefusedBy(r)) if *r == reason),
                "{dialled:?}"
            );
            assert!(dialled.to_string().contains(reason.sentence()));
        }
    });
}

#[test]
fn a_recorded_dialler_gets_nowhere() {
    tasks::run(async {
        let [a, b] = ids().map(|id| party(id, "test", Some(b"secret")));
        // Record what a dialler says, by standing between the two.
        let front = TcpListener::bind(([127, 0, 0, 1], 0)).expect("a free port");
        let back = TcpListener::bind(([127, 0, 0, 1], 0)).expect("a free port");
        let fronted = front.get_ref().local_addr().expect("its address");
        let behind = back.get_ref().local_addr().expect("its address");
        let between = async {
            let mut dialler = front.accept().await.expect("a connection").0;
            let mut acceptor = TcpStream::connect(behind).await.expect("connected");
            let mut recorded = Vec::new();
            for from_dialler in [true, false, true] {
                let (from, to) = match from_dialler {
                    true => (&mut dialler, &mut acceptor),
                    false => (&mut acceptor, &mut dialler),
                };
                let mut bytes = vec![0; 1024];
                let read = from.read(&mut bytes).await.expect("a message");
                to.write_all(&bytes[..read]).await.expect("passed on");
                if from_dialler {
                    recorded.push(bytes[..read].to_vec());
                }
            }
            recorded
        };
        let accepting = async {
            let stream = back.accept().await.expect("a connection").0;
            reply(b.clone(), stream, |_| true).await
        };
        let to_front = a_dial(fronted);
        let dialling = zip(dial(a.clone(), &to_front, 0), between);
        let ((dialled, recorded), replied) = zip(dialling, accepting).await;
        assert!(dialled.is_ok() && replied.is_ok(), "the recorded handshake was a good one");

        let replaying = async {
            let mut stream = TcpStream::connect(behind).await.expect("connected");
            for message in &recorded {
                stream.write_all(message).await.expect("written");
            }
            let mut replies = Vec::new();
            let _ = stream.read_to_end(&mut replies).await;
        };
        let accepting = async {
            let stream = back.accept().await.expect("a connection").0;
            reply(b.clone(), stream, |_| true).await
        };
        let ((), replied) = zip(replaying, accepting).await;
        assert!(
            matches!(
                &replied,
                Err(EstablishError::Handshake(HandshakeError::Refused(HandshakeRefusal::Replay)))
            ),
            "{replied:?}"
        );
    });
}

#[test]
fn a_silent_or_foreign_peer_is_given_up() {
    tasks::run(async {
        let [a, b] = ids().map(|id| party(id, "test", None));
        let listener = TcpListener::bind(([127, 0, 0, 1], 0)).expect("a free port");
        let address = listener.get_ref().local_addr().expect("its address");
        let silent = zip(dial(a, &a_dial(address), 0), listener.accept()).await;
        assert!(matches!(silent.0, Err(EstablishError::TimedOut)), "{silent:?}");
        let foreign = async {
            let mut stream = TcpStream::connect(address).await.expect("connected");
            stream.write_all(b"GET / HTTP/1.1\r\n\r\n").await.expect("written");
            let mut reply = Vec::new();
            let _ = stream.read_to_end(&mut reply).await;
        };
        let replying = async {
            let stream = listener.accept().await.expect("a connection").0;
            reply(b, stream, |_| true).await
        };
        let ((), replied) = zip(foreign, replying).await;
        assert!(
            matches!(replied, Err(EstablishError::Handshake(HandshakeError::Malformed))),
            "{replied:?}"
        );
    });
}
