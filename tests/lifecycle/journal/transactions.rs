//! Transactions that the log has to hold back, and those that it must not.

use super::*;

#[test]
fn a_transaction_that_finds_an_expired_collection_on_its_way_up_ends() {
    let scene = Scene::new("log-expired");
    let server = scene.start("always", &[]);
    let mut client = server.connect();
    // In one of four rounds the first core has the source, and the second one the target.
    for round in 0..48 {
        converse(&server, &[(&format!("SADD set{round} a"), ":1")]);
        assert_eq!(redis(&mut client, &format!("PEXPIRE set{round} 5")), ":1");
        std::thread::sleep(Duration::from_millis(10));
        let answer = redis(&mut client, &format!("RENAME set{round} other{round}"));
        assert!(answer.starts_with("-ERR no such key"), "{answer}");
    }
    converse(&server, &[("SET last 1", "+OK")]);
    scene.cut_power(server);
    converse(&scene.start("always", &[]), &[("GET last", "1")]);
}
