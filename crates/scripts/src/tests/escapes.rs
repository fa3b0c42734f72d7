//! Tests that Lua scripts cannot escape the sandbox or evade its limits, including by the exploits
//! known from Redis.

use std::time::Duration;

use super::{ask, eval, node, node_with, node_within};
use crate::ScriptRun;
use ringlane_protocol::resp::RespCommand::{FCall, FunctionLoad};

/// Each script's reply must contain the expected text, and the interpreter must still work
/// afterwards.
fn reply(cases: &[(&str, &str)]) {
    for (script, expected) in cases {
        let is_endless = *expected == "--script-time-limit";
        let run = &mut ScriptRun::new(if is_endless { node() } else { node_with(Duration::MAX) });
        let reply = eval(run, script);
        assert!(reply.contains(expected), "{script}: {reply}");
        assert_eq!(
            eval(run, "return #cjson.encode{redis.call('x', 'ab')}"),
            ":6",
            "after {script}"
        );
    }
}

#[test]
fn nothing_reaches_outside() {
    // CVE-2022-0543 was `package`; CVE-2024-46981 and CVE-2025-46818 need `newproxy` or `setfenv`.
    let names = "package require module io debug dofile loadfile print newproxy getfenv setfenv";
    for name in names.split(' ') {
        reply(&[(&format!("return {name}"), "nonexistent global variable")]);
    }
    reply(&[
        ("return loadstring(string.dump(function() end))", "_"),
        (
            "local code = string.dump(function() end) return select(2, load(function() local c = code code = nil return c end))",
            "compiled code",
        ),
        ("\x1bLuaQ", "compiled code"),
    ]);
}

#[test]
fn nothing_is_left_for_the_next_script() {
    let changes = [
        "x = 1",
        "redis.call = nil",
        "rawset(_G, 'x', 1)",
        "rawset(string, 'len', 1)",
        "table.insert(math, 1)",
        "setmetatable(cjson, {})",
        "getmetatable('').__index.len = 1",
        "getmetatable('').__index = {}",
        "getmetatable(_G).__index.x = 1",
        "select(2, pairs(string)).len = 1",
        "for _, t in pairs(_G) do if t == table then t.concat = 1 end end",
        "loadstring('x = 1')()",
        "coroutine.wrap(function() x = 1 end)()",
    ];
    reply(&changes.map(|script| (script, "Attempt to modify a readonly table")));
    let run = &mut ScriptRun::new(node());
    eval(run, "cjson.encode_max_depth(1) redis.setresp(3)");
    assert_eq!(eval(run, "return {cjson.encode{{}}, true}"), "*2 $4 [{}] :1");
    ask(
        run,
        FunctionLoad,
        &["#!lua name=a\nredis.register_function('f', function() return ARGV end)"],
    );
    ask(run, super::Eval, &["error()", "0", "secret"]);
    assert!(ask(run, FCall, &["f", "0"]).contains("nonexistent global variable 'ARGV'"));
}

#[test]
fn the_known_overflows_are_none() {
    let many = (0..150).map(|number| format!("a{number},")).collect::<String>();
    reply(&[
        // CVE-2024-31449
        ("return bit.tohex(65535, -2147483648)", "0000FFFF"),
        // CVE-2025-46817
        ("return unpack({1}, -2^31, 2^31 - 1)", "too many results"),
        ("return unpack({1}, 0, 2^31 - 1)", "too many results"),
        ("return #{unpack({1}, 2^31 - 1, 2^31 - 1)}", ":0"),
        // CVE-2022-24834, CVE-2018-11218 and CVE-2021-32626
        ("return cjson.encode(('\\0'):rep(2^20))", "--script-memory"),
        ("return cmsgpack.unpack('\\219\\255\\255\\255\\255')", "Missing bytes"),
        ("return cmsgpack.unpack('\\221\\255\\255\\255\\255')", "Missing bytes"),
        ("return cmsgpack.unpack(('\\1'):rep(9000))", "stack overflow"),
        ("return cmsgpack.unpack(('\\145'):rep(9000))", "Bad data"),
        ("return cmsgpack.unpack('\\129\\192\\1')", "index is nil"),
        ("return cjson.decode(('['):rep(9000))", "too many nested"),
        ("local a = {} a[1] = a return a", "reached lua stack limit"),
        // CVE-2018-11219 and CVE-2020-14147
        ("return struct.unpack('f', 'abcd', -2^31)", "offset must be"),
        ("return struct.unpack('Lc0', ('\\255'):rep(8))", "too short"),
        ("return struct.pack('I2147483648', 1)", "overflow"),
        // CVE-2025-49844
        (
            "local n = 0 return load(function() collectgarbage() n = n + 1 return ({'return ', '7'})[n] end, ('x'):rep(50))()",
            ":7",
        ),
        // CVE-2014-5461
        (
            &format!(
                "local function f({many} ...) return ... end for i = 1, 9 do coroutine.wrap(f)() end return 1"
            ),
            ":1",
        ),
        ("return ('a'):rep(3e5):find(('a?'):rep(3e5))", "too complex"),
        ("local function f() return ('a'):gsub('a', f) end f()", "stack overflow"),
        ("local function f() return coroutine.wrap(f)() end f()", "stack overflow"),
        ("local function f() return 1 + f() end f()", "stack overflow"),
    ]);
}

#[test]
fn each_script_has_so_many_instructions_whatever_the_time_is() {
    let run = &mut ScriptRun::new(node_within(1_000_000, Duration::MAX));
    for script in [
        "for i = 1, 1.1e6 do end",
        "while true do pcall(function() while true do end end) end",
        "coroutine.wrap(function() while true do end end)()",
        "return ('a'):rep(60):find(('a*'):rep(30) .. 'b')",
    ] {
        assert!(eval(run, script).contains("--script-instructions"), "{script}");
        (0..2).for_each(|_| assert_eq!(eval(run, "for i = 1, 7e5 do end return 1"), ":1"));
    }
}

#[test]
fn keys_that_collide_do_not_hold_a_core() {
    let work = |statement: &str| {
        let run = &mut ScriptRun::new(node_with(Duration::MAX));
        assert_eq!(eval(run, &format!("local t = {{}} for i = 1, 3000 do {statement} end")), "_");
        run.take_work()
    };
    // Lua adds the halves of a number, and looks at every second byte of a string of this length.
    for (statement, colliding, harmless) in [
        ("t[struct.unpack('<d', struct.pack('<I4I4', HOW, 2^30 + i))] = i", "2^31 - i", "2^31 + i"),
        ("t[i] = ('%020d'):format(i):gsub('.', HOW)", "'%0-'", "'-%0'"),
    ] {
        let [colliding, harmless] =
            [colliding, harmless].map(|it| work(&statement.replace("HOW", it)));
        // Half of 3,000 squared steps. Each thousand passes a checkpoint, and counts as 8 requests.
        assert!(colliding > harmless + 30_000, "{colliding} and {harmless}: {statement}");
    }
}

#[test]
fn strings_of_another_length_count_their_way_through_a_chain() {
    // Where Lua puts a string while it has at most 16,384, if it looks at every `step`th byte.
    let bucket = |text: &str, step| {
        let mix = |sum: u32, byte: u8| sum ^ (sum << 5).wrapping_add((sum >> 2) + u32::from(byte));
        text.bytes().rev().step_by(step).fold(text.len() as u32, mix) % (1 << 14)
    };
    let chain = bucket(&"0-".repeat(20), 2);
    let [colliding, harmless] = [true, false].map(|collides| {
        let numbers = (1_000_000..).map(|number: u32| number.to_string());
        let numbers = numbers.filter(|text| (bucket(text, 1) == chain) == collides);
        let numbers = numbers.take(20).collect::<Vec<_>>().join(", ");
        let script = format!(
            "local t = {{}} for i = 1, 3000 do t[i] = ('%020d'):format(i):gsub('.', '%0-') end
            for _, number in ipairs({{{numbers}}}) do t[0] = number .. '' end"
        );
        let run = &mut ScriptRun::new(node_with(Duration::MAX));
        assert_eq!(eval(run, &script), "_");
        run.take_work()
    });
    // 20 times 3,000 steps are 480 requests.
    assert!(colliding > harmless + 400, "{colliding} and {harmless}");
}

#[test]
fn libraries_that_were_accepted_come_back_however_long_that_takes() {
    let (before, after) = (node(), node());
    let run = &mut ScriptRun::new(before.clone());
    for name in ["a", "b", "c", "d"] {
        // 150 ms of this clock.
        let code = format!(
            "#!lua name={name}\nfor i = 1, 2.5e6 do end redis.register_function('{name}', function() end)"
        );
        assert_eq!(ask(run, FunctionLoad, &[&code]), format!("$1 {name}"));
    }
    assert_eq!(after.restore(&before.dump()), Ok(()));
    assert_eq!(after.dump(), before.dump());
}

#[test]
fn no_loop_outlasts_the_time_limit() {
    let loops = [
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "local function spin() while true do end end while true do xpcall(spin, spin) end",
        "local function f() while true do coroutine.resume(coroutine.create(f)) end end f()",
        "return ('a'):rep(60):find(('a*'):rep(30) .. 'b')",
        "return ('('):rep(1e5):find('%b()')",
        "table.insert({}, -2^31 + 1, 1)",
        "local s = (' '):rep(1e5) while true do cjson.decode(s .. '1') end",
        "local t = {} for i = 1, 1e4 do t[i] = i end while true do table.sort(t, rawequal) end",
        "load(function() while true do end end)",
        "loadstring('local a return ' .. ('a or '):rep(1e3) .. (' '):rep(3e5) .. 'a')",
        "local t, s = {}, (' '):rep(1e6) .. 1 for i = 1, 7000 do t[i] = s end return math.max(unpack(t))",
    ];
    reply(&loops.map(|script| (script, "--script-time-limit")));
    reply(&[("return #(''):rep(2^53)", ":0")]);
}

#[test]
fn nothing_outgrows_the_memory_limit() {
    let hogs = [
        "return ('a'):rep(2^40)",
        // Unpatched, Lua 5.1.5 ends the process when there is no memory for the arguments of a coroutine.
        "local t = {} for i = 1, 99 do t[i] = coroutine.create(function() coroutine.yield() end) end
        local function f(...) for i = 1, 99 do coroutine.resume(t[i], ...) end end f(unpack({}, 1, 7000))",
        "local t, s = {}, (' '):rep(1e6) .. 1 for i = 1, 7000 do t[i] = s end return string.char(unpack(t))",
        "local s = 'a' while true do pcall(function() s = s .. s end) end",
        "local t, s = {}, ('a'):rep(1e5) for i = 1, 99 do t[i] = s end return table.concat(t)",
        "local s = ('a'):rep(1e5) return s:sub(1, 50):gsub('', {[''] = s})",
        "local t = {('a'):rep(1e5)} for i = 1, 40 do t = {t, t} end return t",
        "local t = {('a'):rep(1e5)} for i = 1, 40 do t = {t, t} end return cjson.encode(t)",
        "local t = {('a'):rep(1e5)} for i = 1, 14 do t = {t, t} end return cmsgpack.pack(t)",
        "local t, s = {}, ('a'):rep(1e5) for i = 1, 99 do t[i] = s end redis.call(unpack(t))",
        "local s = ('a'):rep(5e5) local function f() s = s .. 1 local n = 0 string.gsub('ab', '.', function() n = n + 1 return n == 1 and s or f() end) end f()",
    ];
    reply(&hogs.map(|script| (script, "--script-memory")));
}
