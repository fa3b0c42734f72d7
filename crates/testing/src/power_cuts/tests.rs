use super::*;
use ringlane_journal::{JournalFault, JournalRecord, KeyState};
use ringlane_types::key::Key;

/// Lives for each kind of disk in a long run, which has 10,000 power cuts in all.
const LIVES: u32 = 25;
const CUTS_PER_LIFE: u32 = 100;

/// The lives for each kind of disk in this run.
fn lives() -> u32 {
    ringlane_seeded::cases(5, LIVES)
}

fn live_through(fault: DiskFault) -> CutTally {
    let mut tally = CutTally::default();
    let mut seeds = Vec::from_iter((0..LIVES).map(|life| life + LIVES * fault as u32));
    // Only multiples of 16 have little enough memory to evict, so a short run starts with them.
    seeds.sort_by_key(|seed| !seed.is_multiple_of(16));
    for &seed in &seeds[..lives() as usize] {
        let mut life = Life::new(seed.into(), fault);
        life.tally = tally;
        life.run(CUTS_PER_LIFE);
        tally = life.tally;
    }
    assert!(
        tally.losses > 4 * lives() && tally.torn_transactions > 4 * lives() && tally.evictions > 0,
        "{tally:?}"
    );
    tally
}

#[test]
fn power_cuts_lose_nothing_that_was_synced() {
    assert!(live_through(DiskFault::None).from_snapshots > 20 * lives());
}

#[test]
fn nor_do_they_after_writes_and_syncs_have_failed() {
    assert!(live_through(DiskFault::Failing).failures > 20 * lives());
}

#[test]
fn nor_do_they_on_a_full_disk() {
    assert!(live_through(DiskFault::Full).failures > 20 * lives());
}

#[test]
fn a_disk_that_lies_yields_nothing_wrong() {
    assert!(live_through(DiskFault::Lying).damages > 2 * lives() / 5);
}

/// A life whose log is one segment of at least this length, and that length after each sync with its position.
fn logged(seed: u64, bytes: usize) -> (Life, Vec<u8>, Vec<(usize, u64)>) {
    let (mut life, mut syncs) = (Life::new(seed, DiskFault::None), vec![(0, 0)]);
    while syncs.last().is_some_and(|(length, _)| *length < bytes) || !life.is_whole() {
        life.logged_turn();
        life.write(true);
        syncs.push((life.disk.contents()[0].1.len(), life.process.writer.synced()));
    }
    let segment = life.disk.contents().remove(0).1;
    (life, segment, syncs)
}

#[test]
fn a_log_that_is_cut_at_any_byte_yields_all_before_the_cut() {
    let (mut life, segment, syncs) = logged(3, 2000);
    for length in segment.len().saturating_sub(3000)..=segment.len() {
        let (_, synced) = syncs.iter().rfind(|(at, _)| *at <= length).expect("the first is at 0");
        life.check_start(&FaultyDisk::holding([(1, segment[..length].to_vec())]), *synced);
    }
    assert!(life.tally.torn_transactions == 0 && life.tally.losses > 1000);
}

#[test]
fn a_changed_byte_before_the_last_batch_is_damage() {
    let (_, segment, syncs) = logged(5, 1500);
    let (last, _) = syncs.iter().rfind(|(at, _)| *at < segment.len()).expect("there are many");
    for at in 0..*last.min(&3000) {
        let mut changed = segment.clone();
        changed[at] ^= 1 << (at % 8);
        let plan = JournalRecovery::plan(&FaultyDisk::holding([(1, changed)]), None)
            .expect("it can be read");
        assert!(matches!(plan.fault, Some(JournalFault::Damaged { segment: 1, .. })), "{at}");
        assert_eq!(plan.bytes(), 0);
    }
}

#[test]
fn a_snapshot_counts_only_if_the_log_follows_it_without_a_gap() {
    let disk = FaultyDisk::default();
    let origin = SegmentOrigin { salt: 1, now: NOW, format: FORMAT_VERSION };
    let mut writer = JournalWriter::start(disk.clone(), &JournalRecovery::default(), origin)
        .expect("it is sound");
    (7..10).for_each(|snapshot| writer.rotate(snapshot, origin).expect("it is sound"));
    let fault = |lost: u64, id, begun| {
        let disk = FaultyDisk::holding(disk.contents().into_iter().filter(|(it, _)| *it != lost));
        JournalRecovery::plan(&disk, Some(JournalBase { id, begun })).expect("it can be read").fault
    };
    assert_eq!(fault(1, 7, NOW), None);
    assert_eq!(fault(0, 6, NOW), Some(JournalFault::Gap));
    assert_eq!(fault(3, 7, NOW), Some(JournalFault::Missing(3)));
    assert_eq!(fault(2, 8, NOW), None);
    assert_eq!(fault(0, 99, NOW.after(Duration::from_secs(1))), None, "it is newer than the log");
    assert_eq!(JournalWriter::unneeded(&disk, &[8, 9]).expect("it can be read"), [1, 2]);
}

#[test]
fn what_follows_a_clear_counts_even_if_its_core_has_cleared_before_the_segment() {
    let disk = FaultyDisk::default();
    let origin = SegmentOrigin { salt: 1, now: NOW, format: FORMAT_VERSION };
    let mut writer = JournalWriter::start(disk.clone(), &JournalRecovery::default(), origin)
        .expect("it is sound");
    let ((queue, mut intake), mut lane) = (JournalQueue::new(RING_BYTES), JournalLane::default());
    let tombstone =
        JournalRecord::Key(Key { database: Database::FIRST, bytes: b"k" }, KeyState::Gone(Some(7)));
    let turns = [
        (1, JournalRecord::Mark(b"old")),
        (1, JournalRecord::Clear),
        (0, tombstone),
        (0, JournalRecord::Mark(b"new")),
    ];
    for (core, record) in turns {
        let mut records = Vec::new();
        record.put(&mut records);
        queue.append(&mut lane, &JournalTurn { core, records: &records, ..JournalTurn::default() });
    }
    writer.add(&mut intake, u64::MAX);
    writer.sync().expect("it is sound");
    let plan = JournalRecovery::plan(&disk, None).expect("it can be read");
    let mut expected = [JournalRecord::Clear, tombstone].into_iter();
    let visit = |change: &JournalRecord<'_>| assert_eq!(Some(*change), expected.next());
    let replay = plan.replay(&disk, Default::default(), |_| true, visit).expect("it was checked");
    assert_eq!((replay.changes, replay.marks), (2, [(0, b"new".to_vec())].into()));
}

#[test]
fn records_that_no_node_writes_break_nothing() {
    let mut life = Life::new(9, DiskFault::None);
    let mut records = Vec::new();
    for _ in 0..60 {
        let core = life.turn();
        life.process.cores.engines[core].end_journal_turn(NOW, |turn| records.extend(turn.records));
    }
    for _ in 0..500 {
        let mut changed = records.clone();
        for _ in 0..2 {
            changed[life.chance.below(records.len())] =
                life.chance.pick(&[0, 1, 2, 3, 7, 0x17, 0x30, 0xff]);
        }
        start_from_any(&changed);
    }
}
