//! Tests list searches and removals that a replica executes over several event-loop iterations:
//! other requests must see a consistent list while such work (the *backlog*) is pending.

use super::*;
use ringlane_coordinator::delta::SentDelta;
use ringlane_shard::{MemoryLoss, PersistentMemory};
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::data::EncodedResp;
use ringlane_types::request::ReplyLimit;

const MEMORY_BYTES: u64 = 4 << 20;
/// Searching all of them takes several turns.
const COUNT: usize = 60_000;

fn nth(number: u64) -> Version {
    Version(Version::at(START).0 + number)
}

fn empty() -> Bench {
    let (item_bytes_max, eviction) = (1 << 20, Eviction::None);
    Bench::of(&ShardConfig { memory_bytes: MEMORY_BYTES, item_bytes_max, eviction })
}

fn list_of(words: &[&str]) -> Vec<u8> {
    let mut list = Vec::new();
    words.iter().for_each(|word| Arguments::push(&mut list, word.as_bytes()));
    list
}

impl Bench {
    /// Gives it the first version of a list in which every hundredth element is `rare`, and the last one `last`.
    fn filled(mut self) -> Self {
        let mut words =
            Vec::from_iter((0..COUNT).map(|it| if it % 100 == 0 { "rare" } else { "usual" }));
        words[COUNT - 1] = "last";
        self.ask(nth(1), KeyCommand::RPush, &list_of(&words));
        self
    }

    /// Executes a command for a requester that accepts execution in slices.
    fn ask(&mut self, version: Version, function: KeyCommand, list: &[u8]) -> Option<Vec<u8>> {
        let call =
            Call { function, arguments: Arguments(list), reply_limit: ReplyLimit::IN_SLICES };
        let hash = self.shard.hash_key(&b"k"[..]);
        let request = Request { key: b"k", hash, operation: Operation::Call(call) };
        let response = self.shard.execute_as(&request, version.0, START);
        if let Response::Data(data) = response { Some(data.0.to_vec()) } else { None }
    }

    /// Starts a long command, and returns the arguments that fetch its reply.
    fn begin(&mut self, function: KeyCommand, words: &[&str]) -> Vec<u8> {
        let reply = self.ask(nth(2), function, &list_of(words)).unwrap();
        assert!(self.store().is_busy(b"k".into()));
        EncodedResp(&reply).part().unwrap().1.unwrap().arguments()
    }

    /// Repeats a command as a replica.
    fn amend(&mut self, number: u64, function: KeyCommand, words: &[&str]) -> Merged {
        let mut bytes = [&nth(number - 1).0.to_le_bytes()[..], &[0]].concat();
        SentDelta::add_call(&Call::new(function, Arguments(&list_of(words))), &mut bytes);
        let mut record = Record::live(nth(number), &bytes, Deadline::NEVER);
        if let Content::Live(live) = &mut record.content {
            live.form = Form::Amended;
        }
        self.merge("k", &record)
    }

    fn has_length(&mut self, count: usize) -> bool {
        self.ask(Version::NONE, KeyCommand::LLen, b"") == Some(format!(":{count}\r\n").into_bytes())
    }

    fn turns_left(&mut self) -> usize {
        (1..).find(|_| !self.shard.advance_backlogs(START)).unwrap()
    }
}

#[test]
fn a_long_removal_has_its_version_at_once_and_its_answer_after_many_turns() {
    let mut bench = empty().filled();
    let ticket = bench.begin(KeyCommand::LRem, &["0", "rare"]);
    assert_eq!(bench.version("k"), Some(nth(2)));
    assert_eq!(bench.store().begin_export(b"k".into(), START), None);
    assert!(
        EncodedResp(&bench.ask(Version::NONE, KeyCommand::ContinueReply, &ticket).unwrap())
            .part()
            .is_some()
    );
    assert!(bench.turns_left() > 3);
    assert_eq!(bench.ask(Version::NONE, KeyCommand::ContinueReply, &ticket).unwrap(), b":600\r\n");
    assert_eq!(bench.ask(Version::NONE, KeyCommand::ContinueReply, &ticket), None);
    assert!(bench.has_length(COUNT - 600) && bench.version("k") == Some(nth(2)));
}

#[test]
fn who_does_not_wait_for_a_backlog_finds_all_of_it_done_in_order() {
    let mut bench = empty().filled();
    assert_eq!(bench.amend(2, KeyCommand::LRem, &["0", "rare"]), Merged::Stored);
    assert_eq!(bench.amend(3, KeyCommand::RPush, &["rare"]), Merged::Stored);
    assert!(bench.shard.advance_backlogs(START) && bench.version("k") == Some(nth(3)));
    assert!(bench.has_length(COUNT - 600 + 1) && !bench.shard.has_backlogs());
}

#[test]
fn a_dump_comes_again_instead_of_finishing_a_backlog_in_its_turn() {
    let mut bench = empty().filled();
    bench.begin(KeyCommand::LRem, &["0", "usual"]);
    let operation = Operation::Call(Call::new(KeyCommand::Dump, Arguments(b"")));
    let request = Request { key: b"k", hash: bench.shard.hash_key(&b"k"[..]), operation };
    let response =
        bench.shard.execute_as(&request.with_reply_limit(ReplyLimit::of(1024)), 0, START);
    assert!(matches!(response, Response::ReplyTooLarge { .. }));
    assert!(bench.shard.has_backlogs());
}

#[test]
fn a_backlog_ends_with_its_collection() {
    let mut bench = empty().filled();
    let ticket = bench.begin(KeyCommand::LRem, &["0", "usual"]);
    bench.shard.advance_backlogs(START);
    bench.put("k", &Record::deleted(nth(3)));
    bench.ask(nth(4), KeyCommand::RPush, &list_of(&["usual"; 2000]));
    bench.turns_left();
    assert!(bench.has_length(2000));
    assert_eq!(bench.ask(Version::NONE, KeyCommand::ContinueReply, &ticket), None);
    bench.shard.check_invariants();
}

#[test]
fn an_insertion_that_finds_no_memory_leaves_the_version_before() {
    let mut bench = empty().filled();
    let value = "v".repeat(20_000);
    for number in 0..MEMORY_BYTES / 10_000 {
        let record = Record::live(nth(1), value.as_bytes(), Deadline::NEVER);
        _ = ShardRecords::new(&mut bench.shard).merge(
            number.to_string().as_bytes().into(),
            &record,
            START,
        );
    }
    let ticket = bench.begin(KeyCommand::LInsert, &["BEFORE", "last", &value]);
    bench.turns_left();
    assert_eq!(bench.ask(Version::NONE, KeyCommand::ContinueReply, &ticket), None);
    assert!(bench.has_length(COUNT) && bench.version("k") == Some(nth(1)));
}

#[test]
fn a_snapshot_has_no_part_of_a_backlog() {
    let (mut bench, mut records) = (empty().filled(), Vec::new());
    bench.begin(KeyCommand::LRem, &["0", "usual"]);
    bench.shard.begin_save(START);
    while bench.shard.save_slice(&mut records, START) {}
    let mut loaded = empty();
    loaded.shard.load_records(&records, START, drop);
    assert!(loaded.has_length(601) && loaded.version("k") == Some(nth(2)));
}

#[test]
fn lasting_memory_is_within_a_change_until_a_backlog_has_ended() {
    for is_finished in [false, true] {
        let regions =
            PersistentMemory::sizes(MEMORY_BYTES, 0, Some(0)).map(|it| vec![0; it].into());
        let mut bench = empty();
        bench
            .shard
            .move_into(PersistentMemory::new(regions).unwrap(), false, START, |_| {})
            .unwrap();
        let mut bench = bench.filled();
        bench.begin(KeyCommand::LRem, &["0", "usual"]);
        while bench.shard.maintain(START, 64) && is_finished {}
        let verdict = bench.shard.into_memory().unwrap().check();
        assert_eq!(verdict, if is_finished { Ok(()) } else { Err(MemoryLoss::Caught) });
    }
}
