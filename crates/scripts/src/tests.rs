//! Tests Lua scripts and functions without a server: value conversion, pausing, the script cache,
//! function libraries and SCRIPT KILL.
use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use ringlane_protocol::resp::RespCommand::{self, *};
use ringlane_seeded::prelude::*;
use ringlane_types::call::Arguments;
use ringlane_types::data::{DataItem, DataWriter, EncodedResp};

use crate::{ScriptRun, ScriptSettings, ScriptStep, Scripts};

mod escapes;

/// A clock that goes on by 50 µs whenever it is read: time is the number of checkpoints.
fn clock() -> Duration {
    thread_local!(static READINGS: Cell<u32> = const { Cell::new(0) });
    READINGS.set(READINGS.get() + 1);
    Duration::from_micros(50) * READINGS.get()
}

pub(crate) fn node() -> Arc<Scripts> {
    node_with(Duration::from_millis(200))
}

fn node_with(time_limit: Duration) -> Arc<Scripts> {
    node_within(u64::MAX, time_limit)
}

fn node_within(instructions_max: u64, time_limit: Duration) -> Arc<Scripts> {
    let settings =
        ScriptSettings { memory_bytes: 4 << 20, instructions_max, time_limit, clock, seed: 1 };
    Arc::new(Scripts::new(settings))
}

fn begin(run: &mut ScriptRun, command: RespCommand, words: &[&[u8]]) {
    let mut list = Vec::new();
    words.iter().for_each(|word| Arguments::push(&mut list, word));
    run.begin(command, Arguments(&list), true);
}

/// Runs to completion. The reply to each command of the script is its last argument: verbatim if
/// that is already RESP, else as a bulk string.
fn finish(run: &mut ScriptRun) -> Vec<u8> {
    loop {
        match run.resume() {
            ScriptStep::Done => return run.buffer.clone(),
            ScriptStep::Pause => {}
            ScriptStep::Call | ScriptStep::Check => {
                let mut words = EncodedResp(&run.buffer);
                words.next();
                let last = Arguments(words.0).last().expect("it has a name").to_vec();
                run.buffer.clear();
                match last.ends_with(b"\r\n") {
                    true => run.buffer = last,
                    false => DataWriter(&mut run.buffer).bytes(&last),
                }
            }
        }
    }
}

/// Returns the reply to a command, with spaces in place of line breaks.
fn ask(run: &mut ScriptRun, command: RespCommand, words: &[&str]) -> String {
    begin(run, command, &words.iter().map(|word| word.as_bytes()).collect::<Vec<_>>());
    String::from_utf8_lossy(&finish(run)).replace("\r\n", " ").trim_end().into()
}

fn eval(run: &mut ScriptRun, script: &str) -> String {
    ask(run, Eval, &[script, "0"])
}

#[test]
fn values_become_answers_and_answers_values() {
    let run = &mut ScriptRun::new(node());
    for (script, reply) in [
        ("return {1.9, 'a', true, false, {ok='x'}, nil, 2}", "*5 :1 $1 a :1 _ +x"),
        (
            "return {math.max(1, '3', 2), math.min(2, -1), ('%d%s'):format(1, ('A'):byte())}",
            "*3 :3 :-1 $3 165",
        ),
        ("return {err='A\\r\\nb'}", "-A  b"),
        ("return {1, 2, ok='x'}", "+x"),
        ("local t = {1, ok='x'} t.ok = nil t[2] = 2 return t", "*2 :1 :2"),
        (
            "return {{double=0.5}, {map={a=1}}, {set={a=1}}, {big_number='12'}}",
            "*4 ,0.5 %1 $1 a :1 ~1 $1 a (12",
        ),
        ("redis.setresp(3) return {true, false}", "*2 #t #f"),
        ("return redis.call('x', '$-1\\r\\n') == false", ":1"),
        ("return redis.call('x', '*2\\r\\n:7\\r\\n+OK\\r\\n')[2].ok", "$2 OK"),
        ("return redis.call('x', '%1\\r\\n+a\\r\\n,1.5\\r\\n').map ~= nil", ":1"),
        (
            "return {redis.call('x', 2^53), redis.call('x', 0.1), redis.call('x', 1e21)}",
            "*3 $16 9007199254740992 $3 0.1 $5 1e+21",
        ),
        ("return redis.call('x', 0.00002914929333286)", "$17 2.914929333286e-5"),
        ("return {pcall(redis.call, 'x', '-NO way\\r\\n')}", "*2 _ $6 NO way"),
        ("return redis.pcall('x', '-NO way\\r\\n').err", "$6 NO way"),
    ] {
        assert_eq!(eval(run, script), reply, "{script}");
    }
    assert_eq!(
        ask(run, Eval, &["return {KEYS, ARGV}", "1", "k", "a", "b"]),
        "*2 *1 $1 k *2 $1 a $1 b"
    );
    let failed = eval(run, "#!lua\n\nredis.call('x', '-NO way\\r\\n')");
    assert!(
        failed.starts_with("-NO way script: ") && failed.ends_with("on @user_script:3."),
        "{failed}"
    );
}

#[test]
fn a_script_waits_for_answers_wherever_it_is() {
    let script = "local t = {'b', 'a'}
        table.sort(t, function(a, b) return redis.call('x', a) < redis.call('x', b) end)
        local wrapped = coroutine.wrap(function() coroutine.yield(select(2, pcall(redis.call, 'x', 'c'))) end)
        local indexed = setmetatable({}, {__index = function(_, key) return redis.call('x', key) end})
        return t[1] .. t[2] .. wrapped() .. indexed.d .. ('e'):gsub('.', indexed)";
    assert_eq!(eval(&mut ScriptRun::new(node()), script), "$5 abcde");
}

#[test]
fn an_answer_is_whole_though_a_weak_table_shrinks() {
    let script = "local weak, deep = setmetatable({}, {__mode = 'v'}), {}
        for i = 1, 900 do deep = {deep} end
        collectgarbage()
        for i = 1, ARGV[1] * 100 do local garbage = {} end
        weak[1] = deep for i = 2, 50 do weak[i] = {} end
        return {map = weak}";
    for garbage in 0..30 {
        let mut run = ScriptRun::new(node_with(Duration::MAX));
        begin(&mut run, Eval, &[script.as_bytes(), b"0", garbage.to_string().as_bytes()]);
        let missing = EncodedResp(&finish(&mut run)).fold(1, |missing, item| match item {
            DataItem::List(count) => missing - 1 + count,
            DataItem::Map(count) => missing - 1 + 2 * count,
            _ => missing - 1,
        });
        assert_eq!(missing, 0, "with {garbage}");
    }
}

#[test]
fn a_script_that_is_dropped_in_the_middle_ends() {
    let mut run = ScriptRun::new(node());
    begin(&mut run, Eval, &[b"while true do pcall(redis.call, 'x') end", b"0"]);
    assert!(std::iter::repeat_with(|| run.resume()).any(|step| step == ScriptStep::Call));
}

#[test]
fn scripts_are_known_to_all_interpreters_until_they_are_flushed() {
    let node = node();
    let (one, other) = (&mut ScriptRun::new(node.clone()), &mut ScriptRun::new(node.clone()));
    let digest = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
    assert_eq!(ask(one, ScriptLoad, &["return 1"]), format!("$40 {digest}"));
    (0..600).for_each(|number| drop(eval(one, &format!("return -{number}"))));
    assert!(eval(one, "return +").starts_with("-ERR Error compiling"));
    assert_eq!(node.counts().scripts, 501);
    assert_eq!(ask(other, EvalSha, &[digest, "0"]), ":1");
    assert_eq!(ask(one, ScriptFlush, &[]), "+OK");
    assert!(ask(other, EvalSha, &[digest, "0"]).starts_with("-NOSCRIPT"));
}

#[test]
fn libraries_are_replaced_and_restored_as_a_whole() {
    let node = node();
    let (one, other) = (&mut ScriptRun::new(node.clone()), &mut ScriptRun::new(node.clone()));
    let library = |name, value| {
        format!(
            "#!lua name={name}\nredis.register_function('f', function(k, a) return {value} end)"
        )
    };
    assert_eq!(ask(one, FunctionLoad, &[&library("a", "k[1] .. a[1]")]), "$1 a");
    assert_eq!(ask(other, FCall, &["F", "1", "x", "y"]), "$2 xy");
    let dump = String::from_utf8(node.dump()).unwrap();
    assert_eq!(ask(one, FunctionLoad, &[&library("b", "2")]), "-ERR Function f already exists");
    assert_eq!(ask(one, FunctionLoad, &["REPLACE", &library("a", "3")]), "$1 a");
    assert_eq!(ask(other, FCall, &["f", "0"]), ":3");
    assert_eq!(ask(one, FunctionRestore, &[&dump, "FLUSH"]), "+OK");
    assert_eq!(ask(other, FCall, &["f", "1", "x", "y"]), "$2 xy");
}

#[test]
fn a_change_of_libraries_is_answered_when_it_is_kept() {
    let node = node();
    node.keeping.keep_by(std::task::Waker::noop().clone());
    let run = &mut ScriptRun::new(node.clone());
    let library = b"#!lua name=a\nredis.register_function('f', function() end)";
    let changes: [(_, &[&[u8]], _, _); 4] = [
        (FunctionLoad, &[library], Some(true), "$1"),
        (FunctionDelete, &[b"a"], Some(true), "+OK"),
        (FunctionFlush, &[], Some(false), "-MISCONF"),
        (FunctionFlush, &[], None, "-MISCONF"),
    ];
    for (command, words, is_written, reply) in changes {
        begin(run, command, words);
        while node.keeping.unkept_revision().is_none() {
            assert_eq!(run.resume(), ScriptStep::Pause);
        }
        assert_eq!(run.resume(), ScriptStep::Pause);
        if let Some(is_written) = is_written {
            node.keeping.record_kept(node.keeping.unkept_revision().unwrap(), is_written);
        }
        assert!(finish(run).starts_with(reply.as_bytes()), "{command:?}");
    }
}

#[test]
fn only_a_script_that_has_not_written_is_killed() {
    let node = node();
    node.set_busy_after(Duration::ZERO);
    let (run, other) = (&mut ScriptRun::new(node.clone()), &mut ScriptRun::new(node.clone()));
    assert!(ask(other, ScriptKill, &[]).starts_with("-NOTBUSY"));
    for (writes, killing, end) in
        [(false, "+OK", "killed by user"), (true, "-UNKILLABLE", "time-limit")]
    {
        run.cores = 2;
        begin(run, Eval, &[b"redis.call('x') while true do end", b"0"]);
        while run.resume() != ScriptStep::Call {}
        assert!(!writes || run.begin_write(Set).is_ok());
        run.buffer = b":1\r\n".to_vec();
        assert_eq!((run.resume(), node.busy_cores()), (ScriptStep::Pause, 2));
        assert!(ask(other, ScriptKill, &[]).starts_with(killing));
        assert!(String::from_utf8_lossy(&finish(run)).contains(end));
        assert_eq!(node.busy_cores(), 0);
    }
}

#[test]
fn scripts_that_take_turns_share_the_time_and_only_the_busy_one_is_killed() {
    thread_local!(static NOW: std::cell::Cell<Duration> = const { std::cell::Cell::new(Duration::ZERO) });
    let clock = || NOW.replace(NOW.get() + Duration::from_micros(100));
    let time_limit = Duration::from_secs(60);
    let node = Arc::new(Scripts::new(ScriptSettings { clock, time_limit, ..*node().settings() }));
    node.set_busy_after(Duration::from_secs(5));
    let [mut first, mut second, mut other] = [1, 2, 0].map(|cores| {
        let mut run = ScriptRun::new(node.clone());
        run.cores = cores;
        run
    });
    let pass = |seconds, runs: &mut [&mut ScriptRun]| {
        NOW.set(NOW.get() + Duration::from_secs(seconds));
        runs.iter_mut().for_each(|run| assert_eq!(run.resume(), ScriptStep::Pause));
        node.busy_cores()
    };
    [&mut first, &mut second]
        .into_iter()
        .for_each(|run| begin(run, Eval, &[b"while true do end", b"0"]));
    assert_eq!([pass(0, &mut [&mut first]), pass(2, &mut [&mut first, &mut second])], [0, 0]);
    assert_eq!(pass(4, &mut [&mut first, &mut second]), 0, "after 6 s, the first has had 4");
    assert_eq!(pass(4, &mut [&mut first, &mut second]), 1);
    assert!(ask(&mut other, ScriptKill, &[]).starts_with("+OK"));
    assert!(String::from_utf8_lossy(&finish(&mut first)).contains("killed by user"));
    assert_eq!([pass(0, &mut [&mut second]), pass(0, &mut [&mut second])], [0, 0]);
}

/// Any value that JSON and MessagePack can hold, as Lua writes it.
fn literal() -> impl Strategy<Value = String> {
    let text = |bytes: Vec<u8>| {
        format!("'{}'", bytes.iter().map(|byte| format!("\\{byte:03}")).collect::<String>())
    };
    let leaf = prop_oneof![
        any::<bool>().prop_map(|yes| yes.to_string()),
        (any::<i64>(), 20..64u32).prop_map(|(number, shift)| (number >> shift).to_string()),
        any::<i16>().prop_map(|number| format!("{number}/8")),
        prop::collection::vec(any::<u8>(), 0..40).prop_map(text),
    ];
    leaf.prop_recursive(3, 40, 20, |inner| {
        (prop::collection::vec(inner, 0..20), any::<bool>()).prop_map(|(values, is_map)| {
            let field =
                |(at, value)| if is_map { format!("k{at}={value},") } else { format!("{value},") };
            format!("{{{}}}", values.iter().enumerate().map(field).collect::<String>())
        })
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn what_is_encoded_is_decoded(value in literal()) {
        let script = format!("local function same(a, b)
            if type(a) ~= 'table' then return a == b end
            for key, value in pairs(a) do if not same(value, b[key]) then return false end end
            for key in pairs(b) do if a[key] == nil then return false end end
            return true
        end
        local value = {value}
        return {{same(value, cjson.decode(cjson.encode(value))), same(value, cmsgpack.unpack(cmsgpack.pack(value)))}}");
        prop_assert_eq!(eval(&mut ScriptRun::new(node()), &script), "*2 :1 :1");
    }

    #[test]
    fn no_bytes_upset_the_parsers(
        bytes in prop::collection::vec(any::<u8>(), 0..40),
        syntax in r#"[\]\[{}()"\\:,%^$*+?.<>!abcdfisux0-9 -]{0,14}"#,
    ) {
        let script = b"for _, a in ipairs(ARGV) do for _, b in ipairs(ARGV) do
            for _, f in ipairs{cjson.decode, cmsgpack.unpack, struct.size, loadstring} do pcall(f, a) end
            for _, f in ipairs{string.find, string.match, struct.unpack} do pcall(f, a, b) end
            pcall(string.gsub, a, b, b) pcall(struct.pack, a, 1, b, 2)
        end end return 1";
        let mut run = ScriptRun::new(node());
        begin(&mut run, Eval, &[script, b"0", &bytes, syntax.as_bytes()]);
        prop_assert_eq!(finish(&mut run), b":1\r\n");
    }
}
