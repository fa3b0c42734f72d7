//! Tests the accounting and limits of the memory that connections hold outside the shard.
use super::*;
use crate::ebb::EBB;

const MIB: usize = 1 << 20;

fn holding(bytes: usize, reserved: usize) -> Holding {
    Holding { bytes, reserved, ..Holding::default() }
}

fn account() -> (Rc<ConnectionMemory>, Vec<Charge>) {
    (ConnectionMemory::new(8 * MIB, 256 << 10), vec![Charge::default(); 100])
}

#[test]
fn what_is_short_is_not_counted() {
    let (memory, mut charges) = account();
    for (charge, index) in charges.iter_mut().zip(0..) {
        memory.reconcile(index, charge, holding(UNCOUNTED_BYTES, 0));
    }
    assert_eq!((memory.usage(), memory.pressure_level()), ((0, 0), 0));
}

#[test]
fn the_more_is_held_the_less_each_may_hold() {
    let (memory, mut charges) = account();
    let mut limits = Vec::new();
    for (charge, index) in charges.iter_mut().zip(0..) {
        memory.reconcile(index, charge, holding(100 << 10, 0));
        limits.push(memory.output_bytes_max());
    }
    assert!(limits.is_sorted_by(|earlier, later| earlier >= later), "{limits:?}");
    assert_eq!((limits[0], limits[99]), (256 << 10, 1 << 10));
    for (charge, index) in charges.iter_mut().zip(0..) {
        memory.reconcile(index, charge, holding(0, 0));
    }
    assert_eq!((memory.usage().0, memory.pressure_level()), (0, 0));
    assert!(memory.usage().1 > 8 * MIB && memory.take_freed());
}

#[test]
fn one_reply_is_let_go_although_it_does_not_fit() {
    let (memory, mut charges) = account();
    memory.reconcile(0, &mut charges[0], holding(9 * MIB, 0));
    assert!(!memory.reserve(1, &mut charges[1], MIB, Claim::Usual));
    assert!(memory.reserve(1, &mut charges[1], MIB, Claim::Known));
    assert!(!memory.reserve(2, &mut charges[2], MIB, Claim::Known), "one at a time");
    assert!(memory.take_wanted());
    assert!(memory.reserve(1, &mut charges[1], MIB, Claim::Known), "but for its next one");
    memory.take_freed();
    memory.reconcile(1, &mut charges[1], holding(MIB, 0));
    assert!(memory.reserve(3, &mut charges[3], UNCOUNTED_BYTES, Claim::Usual), "short ones go");
    assert!(!memory.reserve(2, &mut charges[2], MIB, Claim::Known), "it is not sent yet");
    memory.reconcile(1, &mut charges[1], holding(0, 0));
    assert!(memory.take_freed());
    assert!(memory.reserve(2, &mut charges[2], MIB, Claim::Known));
}

#[test]
fn a_line_beyond_the_share_keeps_no_short_reply_waiting() {
    let (memory, mut charges) = account();
    memory.reconcile(0, &mut charges[0], holding(7 * MIB, 0));
    assert!(memory.admits(1, 8 * MIB), "one may be longer than what is left");
    memory.reconcile(1, &mut charges[1], holding(8 * MIB, 0));
    assert!(memory.reserve(2, &mut charges[2], SHORT_BYTES, Claim::Known));
    assert!(!memory.reserve(3, &mut charges[3], MIB, Claim::Known));
    memory.reconcile(1, &mut charges[1], holding(0, 0));
    assert_eq!((memory.exempt.get(), memory.exempt_bytes.get()), (None, 0));
}

/// How many of a hundred connections may begin an upload of a megabyte.
fn uploads(memory: &ConnectionMemory, charges: &mut [Charge]) -> usize {
    let mut admits = |at: usize| memory.admits_upload(at as u32, &mut charges[at], MIB);
    (0..100).filter(|at| admits(*at)).count()
}

#[test]
fn uploads_leave_space_for_replies_and_long_replies_for_short_ones() {
    let (memory, mut charges) = account();
    assert_eq!(uploads(&memory, &mut charges), 7, "three quarters, and one gets through");
    assert!(memory.take_wanted());
    assert!(memory.admits_upload(2, &mut charges[2], MIB), "it has begun");
    assert!(!memory.reserve(98, &mut charges[98], 2 * SHORT_BYTES, Claim::Usual));
    assert!(memory.reserve(99, &mut charges[99], SHORT_BYTES, Claim::Known));
    for (charge, index) in charges.iter_mut().zip(0..) {
        memory.reconcile(index, charge, Holding::default());
    }
    assert_eq!((memory.used(), memory.exempt.get()), (0, None));
}

#[test]
fn neither_uploads_nor_long_replies_keep_the_others_waiting() {
    let (memory, mut charges) = account();
    memory.set_waiters(Waiters { replies: true, uploads: false });
    assert_eq!(uploads(&memory, &mut charges), 3, "three eighths");
    let (memory, mut charges) = account();
    memory.set_waiters(Waiters { replies: true, uploads: true });
    memory.reconcile(0, &mut charges[0], holding(4 * MIB, 0));
    assert!(!memory.reserve(1, &mut charges[1], MIB, Claim::Known), "others were first");
    memory.set_turn(Some(1));
    assert!(memory.reserve(1, &mut charges[1], MIB, Claim::Known), "one gets through");
    assert!(!memory.reserve(2, &mut charges[2], MIB, Claim::Known));
    assert!(memory.admits_upload(3, &mut charges[3], MIB));
}

#[test]
fn the_exempt_connection_queues_for_the_exemption_again() {
    let (memory, mut charges) = account();
    assert!(memory.admits_upload(0, &mut charges[0], 8 * MIB), "longer than three quarters");
    memory.reconcile(0, &mut charges[0], Holding { upload: 8 * MIB, ..Holding::default() });
    assert!(!memory.admits_upload(1, &mut charges[1], 8 * MIB));
    memory.set_waiters(Waiters { replies: false, uploads: true });
    assert!(memory.admits_upload(0, &mut charges[0], 8 * MIB), "the same upload");
    memory.end_upload(0, &mut charges[0]);
    assert!(memory.take_freed() && charges[0] == Charge::default());
    assert!(!memory.admits_upload(0, &mut charges[0], 8 * MIB), "the next one");
    memory.set_turn(Some(1));
    assert!(memory.admits_upload(1, &mut charges[1], 8 * MIB));
}

#[test]
fn a_little_that_is_left_keeps_nobody_waiting() {
    let (memory, mut charges) = account();
    memory.reconcile(0, &mut charges[0], holding(8 * MIB, 0));
    assert!(memory.reserve(1, &mut charges[1], 8 * MIB, Claim::Known));
    memory.reconcile(1, &mut charges[1], holding(SHORT_BYTES, 0));
    assert!(memory.reserve(2, &mut charges[2], 8 * MIB, Claim::Known));
}

#[test]
fn what_waits_does_not_keep_itself_waiting() {
    let (memory, mut charges) = account();
    for (charge, index) in charges.iter_mut().zip(0..) {
        memory.reconcile(index, charge, Holding { queued: 28 << 10, ..Holding::default() });
    }
    assert!(memory.usage().0 > 7 * MIB / 4);
    assert_eq!(uploads(&memory, &mut charges), 7);
}

#[test]
fn the_exempt_connection_waits_for_nobody() {
    let memory = ConnectionMemory::new(80 * MIB, 256 << 10);
    let mut charges = vec![Charge::default(); 100];
    memory.reconcile(0, &mut charges[0], holding(75 * MIB, 0));
    assert!(memory.reserve(1, &mut charges[1], MIB, Claim::Known), "beyond the share");
    memory.reconcile(0, &mut charges[0], holding(0, 0));
    for (charge, index) in charges[2..6].iter_mut().zip(2..) {
        assert!(memory.reserve(index, charge, MIB, Claim::Known));
    }
    assert_eq!(memory.privileged(), [Some(1), Some(5)]);
    assert!(!memory.reserve(8, &mut charges[8], MIB, Claim::Known), "too many are in transit");
    assert!(memory.reserve(1, &mut charges[1], MIB, Claim::Known));
}

#[test]
fn memory_has_ebbed_once_when_little_was_held_for_a_while_after_much() {
    let (memory, mut charges) = account();
    let start = Instant::from_millis(1_700_000_000_000);
    assert!(!memory.should_trim(start));
    memory.reconcile(0, &mut charges[0], holding(2 * MIB, 0));
    memory.reconcile(0, &mut charges[0], holding(0, 0));
    assert!(!memory.should_trim(start), "it was much in between");
    assert!(!memory.should_trim(start.after(EBB / 2)));
    memory.reconcile(0, &mut charges[0], holding(2 * MIB, 0));
    assert!(!memory.should_trim(start.after(EBB)), "it is again");
    memory.reconcile(0, &mut charges[0], holding(0, 0));
    assert!(!memory.should_trim(start.after(EBB)));
    assert!(!memory.should_trim(start.after(EBB + EBB / 2)));
    assert!(memory.should_trim(start.after(EBB * 2)));
    assert!(!memory.should_trim(start.after(EBB * 9)), "once");
}

#[test]
fn few_long_replies_are_under_way_at_a_time() {
    let memory = ConnectionMemory::new(80 * MIB, 256 << 10);
    let mut charges = vec![Charge::default(); 100];
    let mut let_go = 0;
    for (charge, index) in charges.iter_mut().zip(0..) {
        let_go += usize::from(memory.reserve(index, charge, MIB, Claim::Known));
    }
    let first = UNDER_WAY_BYTES / MIB;
    assert_eq!(let_go, first + 1, "one goes in any case");
    memory.reconcile(first as u32, &mut charges[first], holding(MIB, 0));
    assert!(memory.take_freed() && !memory.take_wanted(), "its value is there");
    assert!(memory.reserve(99, &mut charges[99], 9 * MIB, Claim::Known));
    assert!(!memory.reserve(98, &mut charges[98], MIB, Claim::Known));
}

#[test]
fn generous_allowances_leave_half_for_those_that_are_needed() {
    let (memory, mut charges) = account();
    let mut granted = |claim| {
        (0..100).filter(|&i| memory.reserve(i, &mut charges[i as usize], MIB, claim)).count()
    };
    assert_eq!(granted(Claim::Generous), 2);
    assert_eq!(granted(Claim::Usual), 2);
    assert_eq!(memory.pressure_level(), 0, "what may come restrains nobody");
}

#[test]
fn a_connection_refused_while_nothing_is_held_is_tried_again() {
    let (memory, mut charges) = account();
    // They may have left since they were counted.
    memory.set_waiters(Waiters { replies: false, uploads: true });
    assert!(!memory.admits_upload(1, &mut charges[1], 8 * MIB));
    assert!(memory.take_freed(), "or it would wait forever");
}

#[test]
fn the_exempt_connection_is_tried_again_when_refused_out_of_turn() {
    let (memory, mut charges) = account();
    assert!(memory.admits_upload(0, &mut charges[0], 9 * MIB));
    memory.set_waiters(Waiters { replies: false, uploads: true });
    assert!(!memory.admits_upload(0, &mut charges[0], 10 * MIB));
    assert!(memory.take_freed(), "nobody else can release anything");
    assert!(!memory.admits_upload(1, &mut charges[1], MIB) && !memory.take_freed());
    memory.set_turn(Some(0));
    assert!(memory.admits_upload(0, &mut charges[0], 10 * MIB));
}

#[test]
fn the_exemption_passes_on_while_little_is_held_beyond_the_share() {
    let (memory, mut charges) = account();
    memory.reconcile(0, &mut charges[0], holding(8 * MIB, 0));
    assert!(memory.admits(1, 0) && !memory.admits(2, 0));
    memory.reconcile(1, &mut charges[1], holding(MIB, 0));
    memory.take_freed();
    assert!(memory.pass_on_exemption());
    assert!(memory.take_freed() && memory.admits(2, 0));
    memory.reconcile(2, &mut charges[2], holding(6 * MIB, 0));
    assert!(!memory.pass_on_exemption());
    assert!(!memory.admits(3, 0), "or they would wait for each other");
}

#[test]
fn a_refused_list_has_stalled_clients_looked_for() {
    let (memory, mut charges) = account();
    memory.reconcile(0, &mut charges[0], holding(7 * MIB, 0));
    assert!(memory.admits_collected(MIB / 2) && !memory.take_wanted());
    assert!(!memory.admits_collected(MIB) && memory.take_wanted());
}

#[test]
fn half_of_the_share_is_wanted_for_those_that_wait() {
    let (memory, mut charges) = account();
    memory.reconcile(0, &mut charges[0], holding(4 * MIB, 0));
    assert_eq!(memory.shortage(), 0);
    memory.reconcile(1, &mut charges[1], Holding { queued: 2 * MIB, ..Holding::default() });
    assert_eq!(memory.shortage(), 2 * MIB - 2 * UNCOUNTED_BYTES);
}

#[test]
fn an_upload_beyond_the_share_leaves_the_others_what_they_may_hold() {
    let (memory, mut charges) = account();
    assert!(memory.admits_upload(0, &mut charges[0], 100 * MIB));
    assert!(memory.admits_excess(MIB), "at once");
    memory.reconcile(0, &mut charges[0], Holding { upload: 100 * MIB, ..Holding::default() });
    assert!(memory.admits_excess(MIB) && !memory.admits_excess(17 * MIB));
}
