//! Tests the order in which real threads get the value of a shelf.

use std::thread;
use std::time::Duration;

use ringlane_io::{Offer, Shelf};

const LONG: Duration = Duration::from_secs(60);

#[test]
fn the_owner_goes_first_and_the_borrowers_follow_in_order() {
    let shelf = &Shelf::default();
    shelf.lend(Vec::new(), Offer::Idle);
    let users = shelf.try_borrow(Offer::Idle).unwrap();
    thread::scope(|scope| {
        for (before, thread) in [1, 2, 0].into_iter().enumerate() {
            scope.spawn(move || {
                let mut users = match thread {
                    0 => shelf.reclaim(0),
                    _ => shelf.borrow(thread, LONG).unwrap(),
                };
                users.push(thread);
                shelf.give_back(users);
            });
            while shelf.waiting_count() == before {
                thread::yield_now();
            }
        }
        shelf.give_back(users);
    });
    assert_eq!(shelf.reclaim(0), [0, 1, 2]);
}
