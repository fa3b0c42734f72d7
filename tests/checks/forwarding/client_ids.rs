//! Scripted cases of the commands that name another client, which may be connected to any node.

use ringlane_protocol::resp::RedisReply::{List, Nothing, Number};
use ringlane_simulation::Connection;

use super::cases::form;
use crate::commands::{error_of, words};
use crate::replicas::group::Group;

/// A new client of `node`, and its ID.
fn named(group: &mut Group, node: usize) -> (Connection, i64) {
    let mut client = group.client(node, "PING");
    let Number(id) = group.ask(&mut client, "CLIENT ID") else { panic!("no ID") };
    (client, id)
}

#[test]
fn an_id_names_one_client_of_the_cluster_under_each_leader() {
    let mut group = form();
    let mut clients = [0, 1, 2].map(|node| named(&mut group, node));
    for leader in [0, 1] {
        clients.iter().for_each(|it| it.0.send(&group.simulation, &[words("BLPOP none 0")]));
        group.promote(leader);
        for (node, (client, id)) in clients.iter_mut().enumerate() {
            assert_eq!(group.output(client), Some(vec![]));
            let unblock = words(&format!("CLIENT UNBLOCK {id}"));
            assert_eq!(group.call_at((node + 1) % 3, &[unblock]).unwrap(), [Number(1)]);
            assert_eq!(group.output(client), Some(vec![Nothing]));
            assert_eq!(group.ask(client, "MULTI; CLIENT ID; EXEC"), List(vec![Number(*id)]));
            assert!(*id < 1 << 53);
        }
    }
}

#[test]
fn invalidations_are_redirected_to_a_subscriber_of_any_node() {
    let mut group = form();
    for (from, to) in [(1, 1), (1, 2), (0, 1), (1, 0)] {
        let (mut subscriber, id) = named(&mut group, to);
        group.ask(&mut subscriber, "SUBSCRIBE __redis__:invalidate");
        let mut reader = group.client(from, "PING");
        let commands = format!("CLIENT TRACKING ON REDIRECT {id}; GET key; CLIENT GETREDIR");
        assert_eq!(group.ask(&mut reader, &commands), Number(id));
        assert_eq!(group.ask(&mut reader, "CLIENT GETREDIR"), Number(id));
        group.call("SET key new");
        assert_eq!(group.output(&mut subscriber).unwrap()[0].list()[2].list()[0].text(), "key");
    }
}

#[test]
fn a_followers_client_that_does_not_listen_gets_only_its_own_invalidations() {
    let mut group = form();
    let (mut client, id) = named(&mut group, 1);
    let redirect = format!("CLIENT TRACKING ON REDIRECT {id} BCAST");
    group.ask(&mut client, "GET key");
    assert!(error_of(&group.call_at(1, &[words(&redirect)]).unwrap()[0]).is_some());
    group.ask(&mut client, &format!("{redirect}; SUBSCRIBE __redis__:invalidate"));
    group.call("SET key new");
    assert_eq!(group.output(&mut client).unwrap()[0].list()[2].list()[0].text(), "key");
}

#[test]
fn the_leader_kills_the_idle_client_of_a_follower() {
    let mut group = form();
    let (mut client, id) = named(&mut group, 1);
    group.ask(&mut client, "GET key");
    assert_eq!(group.call(&format!("CLIENT KILL ID {id}")), Number(1));
    assert_eq!(group.output(&mut client), None);
}

#[test]
fn a_follower_lists_its_blocked_client_as_blocked() {
    let mut group = form();
    let (mut client, id) = named(&mut group, 1);
    let list = [words(&format!("CLIENT LIST ID {id}"))];
    client.send(&group.simulation, &[words("BLPOP list 0")]);
    assert_eq!(group.output(&mut client), Some(vec![]));
    assert!(group.call_at(1, &list).unwrap()[0].text().contains(" flags=b "));
    group.call("RPUSH list element");
    assert_eq!(group.output(&mut client).unwrap().len(), 1);
    assert!(group.call_at(1, &list).unwrap()[0].text().contains(" flags=N "));
}
