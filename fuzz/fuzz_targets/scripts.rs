#![no_main]
//! Fuzzes Lua scripting: the source of a script or library, and the input of cjson, cmsgpack,
//! struct and patterns.
//!
//! The first byte selects the target, and the rest is split into arguments at each 0xff. For any
//! input, the reply must be one complete value and the interpreter must still work afterwards.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use ringlane_protocol::resp::RespCommand;
use ringlane_scripts::{ScriptRun, ScriptSettings, ScriptStep, Scripts};
use ringlane_types::call::Arguments;
use ringlane_types::data::{DataItem, EncodedResp};

const USES: [&str; 6] = [
    "local value = cjson.decode(ARGV[1]) return {value, cjson.encode(value)}",
    "local values = {cmsgpack.unpack(ARGV[1])} return {values, cmsgpack.pack(values)}",
    "return {pcall(struct.size, ARGV[1]), struct.unpack(ARGV[1], ARGV[2], ARGV[3])}",
    "return struct.pack(unpack(ARGV))",
    "return {{ARGV[1]:find(ARGV[2], ARGV[4])}, {ARGV[1]:gsub(ARGV[2], ARGV[3] or '%0')}}",
    "local all = {} for one in ARGV[1]:gmatch(ARGV[2]) do all[#all + 1] = one end return all",
];

thread_local! {
    /// Making a sandbox takes as long as a hundred inputs.
    static RUN: RefCell<ScriptRun> = RefCell::new(ScriptRun::new(Arc::new(Scripts::new(ScriptSettings {
        memory_bytes: 4 << 20,
        instructions_max: 200_000,
        time_limit: Duration::MAX,
        clock: || Duration::ZERO,
        seed: 1,
    }))));
}

/// Returns the reply to a command. Each command that a script calls is echoed back as its own
/// reply.
fn ask<'w>(command: RespCommand, words: impl IntoIterator<Item = &'w [u8]>) -> Vec<u8> {
    let mut list = Vec::new();
    words.into_iter().for_each(|word| Arguments::push(&mut list, word));
    RUN.with_borrow_mut(|run| {
        run.begin(command, Arguments(&list), true);
        while run.resume() != ScriptStep::Done {}
        run.buffer.clone()
    })
}

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let Some((&choice, rest)) = input.split_first() else { return };
    let (choice, words) = (usize::from(choice) % (USES.len() + 2), rest.split(|it| *it == 0xff));
    let reply = match USES.get(choice) {
        Some(script) => ask(RespCommand::Eval, [script.as_bytes(), b"0"].into_iter().chain(words)),
        None if choice == USES.len() => ask(RespCommand::Eval, [rest, b"1", b"key", b"argument"]),
        None => ask(RespCommand::FunctionLoad, [&b"REPLACE"[..], rest]),
    };
    let mut items = EncodedResp(&reply);
    let missing = items.by_ref().fold(1, |missing: usize, item| match item {
        DataItem::List(count) | DataItem::Set(count) => missing - 1 + count,
        DataItem::Map(count) => missing - 1 + 2 * count,
        _ => missing - 1,
    });
    // Only scripts reply with big numbers and verbatim strings, which `EncodedResp` does not read.
    let is_unread = matches!(items.0, [b'(' | b'=', ..]);
    assert!(is_unread || missing == 0 && items.0.is_empty(), "{}", reply.escape_ascii());
    let probe = b"return #cjson.encode{redis.call('ab')[1], ('x'):rep(2)}";
    assert_eq!(ask(RespCommand::Eval, [&probe[..], b"0"]), b":11\r\n");
});
