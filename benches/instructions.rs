//! Counts the instructions per request on the hot path with callgrind and compares them with a
//! baseline.
//!
//! Timings on a shared machine are noisy, but instruction counts are the same on every run of the
//! same program. Each scenario runs twice under valgrind, once with half of the repetitions. The
//! difference is the cost of the repetitions, without startup, filling and input. The engine is
//! instantiated once, for one output type and one outbox type, because a second instantiation would
//! change its inlining.
//!
//! Rejected alternative: toggling collection by function name (inlined code has no name), or a
//! crate whose runner must be installed in the same version.
//!
//! ```text
//! count="cargo bench -p ringlane-benches --no-default-features --bench instructions"
//! $count                                           compare, exit code 1 beyond the tolerance
//! $count -- get                                    only scenarios whose name contains this
//! $count -- --renew                                rewrite benches/instructions.baseline
//! callgrind_annotate target/instructions/NAME.out  where a scenario's instructions are
//! ```
//!
//! Counts depend on the compiler, the C library and CPU features, so the baseline names these. On
//! another host the counts are printed but not checked. `.ci/run bench` runs each
//! scenario once, without valgrind.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;
use std::{env, fs};

mod support;

use ringlane_shard::{Eviction, ShardConfig};
use support::{Node, VALUE_BYTES, Write, key, pipelines};

/// Largest change that passes.
const TOLERANCE_PERCENT: f64 = 2.0;
/// Keys in the node: enough for several pages, few enough to fill under valgrind in no time.
const KEYS: u64 = 10_000;
/// Memory of the node.
const MEMORY_BYTES: u64 = 16 << 20;
/// Memory of a node that has to evict.
const SCARCE_BYTES: u64 = 2 << 20;
/// Requests of a scenario's longer run.
const REQUESTS: usize = 12_800;
/// Names the scenario and the repetitions to the process under valgrind.
const SCENARIO: &str = "RINGLANE_INSTRUCTIONS";

/// One measured path.
struct Scenario {
    name: &'static str,
    /// What a connection sends.
    write: Write,
    /// Requests in one input.
    depth: usize,
    /// Keys asked for.
    keys: u64,
    /// Memory of the node, which is filled with [`KEYS`] keys.
    memory_bytes: u64,
    eviction: Eviction,
    /// Cores of the node, 1 or 2. What the second one does counts, too.
    cores: u32,
    /// Length of one reply in bytes.
    reply_bytes: usize,
}

const HIT: usize = "VALUE  0 32\r\n\r\nEND\r\n".len() + 16 + VALUE_BYTES;
const MULTI_REPLY: usize = multi_reply(3, OK + NUMBER + VALUE);

#[rustfmt::skip]
const SCENARIOS: [Scenario; 39] = [
    scenario("text get, 1 request", support::text_get, 1, HIT),
    scenario("text set, 1 request", support::text_set, 1, "STORED\r\n".len()),
    scenario("text get, 64 requests", support::text_get, 64, HIT),
    scenario("text set, 64 requests", support::text_set, 64, "STORED\r\n".len()),
    scenario("text set with a TTL, 64 requests", support::text_set_with_ttl, 64, "STORED\r\n".len()),
    scenario("text multiget of 50", multiget, 1, 50 * (HIT - 5) + 5),
    scenario("meta get, 64 requests", support::meta_get, 64, "VA 32\r\n\r\n".len() + VALUE_BYTES),
    scenario("meta set, 64 requests", support::meta_set, 64, "HD\r\n".len()),
    scenario("binary get, 64 requests", support::binary_get, 64, 12 + VALUE_BYTES),
    scenario("binary set, 64 requests", support::binary_set, 64, 12),
    scenario("classic get, 64 requests", support::classic_get, 64, 24 + 4 + VALUE_BYTES),
    scenario("classic set, 64 requests", support::classic_set, 64, 24),
    scenario("redis get, 64 requests", support::redis_get, 64, "$32\r\n\r\n".len() + VALUE_BYTES),
    scenario("redis set, 64 requests", support::redis_set, 64, "+OK\r\n".len()),
    scenario("redis multiget of 50", redis_multiget, 1, "*50\r\n".len() + 50 * ("$32\r\n\r\n".len() + VALUE_BYTES)),
    scenario("redis exists, 64 requests", redis_exists, 64, ":1\r\n".len()),
    scenario("redis expire, 64 requests", redis_expire, 64, ":1\r\n".len()),
    scenario("redis incr, 64 requests", redis_incr, 64, ":1\r\n".len()),
    Scenario { keys: 1 << 40, ..scenario("text get of a missing key, 64 requests", support::text_get, 64, 5) },
    Scenario {
        keys: 1 << 40, memory_bytes: SCARCE_BYTES,
        ..scenario("text set that evicts, 64 requests", support::text_set, 64, "STORED\r\n".len())
    },
    Scenario { eviction: Eviction::Lru, ..scenario("text get, 64 requests, lru", support::text_get, 64, HIT) },
    Scenario {
        keys: 1 << 40, memory_bytes: SCARCE_BYTES, eviction: Eviction::Lru,
        ..scenario("text set that evicts, 64 requests, lru", support::text_set, 64, "STORED\r\n".len())
    },
    Scenario { cores: 2, ..scenario("two cores: text get, 16 requests", support::text_get, 16, HIT) },
    Scenario { cores: 2, ..scenario("two cores: text set, 16 requests", support::text_set, 16, "STORED\r\n".len()) },
    Scenario { cores: 2, keys: 1 << 40, ..scenario("two cores: miss, 16 requests", support::text_get, 16, 5) },
    Scenario { cores: 2, ..scenario("two cores: miss with a hash tag, 16 requests", support::text_get_tagged, 16, 5) },
    Scenario {
        cores: 2, keys: KEYS - 100,
        ..scenario("other core: text get, 64 requests", support::text_get_elsewhere, 64, HIT)
    },
    scenario("redis multi of 3 commands", redis_multi, 1, MULTI_REPLY),
    Scenario { cores: 2, ..scenario("two cores: redis multi of 3 commands", redis_multi, 1, MULTI_REPLY) },
    scenario("redis rename and back", redis_rename, 1, 2 * "+OK\r\n".len()),
    Scenario { cores: 2, ..scenario("two cores: redis rename and back", redis_rename, 1, 2 * "+OK\r\n".len()) },
    scenario("redis eval of one call", redis_eval, 1, "$32\r\n\r\n".len() + VALUE_BYTES),
    scenario("redis multi of five counters", five_counters, 1, multi_reply(5, 5 * NUMBER)),
    scenario("redis multi of a counter with a TTL", counter_with_ttl, 1, multi_reply(2, 2 * NUMBER)),
    scenario("redis multi that finishes a job", finish_job, 1, multi_reply(4, 4 * NUMBER)),
    scenario("redis watch, get and multi", optimistic_set, 1, OK + VALUE + multi_reply(1, OK)),
    scenario("redis eval of a rate limit", rate_limit, 1, NUMBER),
    scenario("redis lpush, rpoplpush and brpop", pass_job, 1, NUMBER + "$1\r\nx\r\n*2\r\n$1\r\nb\r\n$1\r\nx\r\n".len()),
    scenario("redis sadd, smove and back", move_member, 1, 3 * NUMBER),
];

const OK: usize = "+OK\r\n".len();
const NUMBER: usize = ":1\r\n".len();
const VALUE: usize = "$32\r\n\r\n".len() + VALUE_BYTES;

/// The length of all replies to a transaction whose `commands` have `results` of this length.
const fn multi_reply(commands: usize, results: usize) -> usize {
    OK + commands * "+QUEUED\r\n".len() + "*1\r\n".len() + results
}

const fn scenario(name: &'static str, write: Write, depth: usize, reply_bytes: usize) -> Scenario {
    let eviction = Eviction::Adaptive;
    let (keys, memory_bytes, cores) = (KEYS, MEMORY_BYTES, 1);
    Scenario { name, write, depth, keys, memory_bytes, eviction, cores, reply_bytes }
}

/// `get` of 50 keys, of which the first is `number`.
fn multiget(number: u64, input: &mut Vec<u8>) {
    input.extend_from_slice(b"get");
    for i in 0..50 {
        input.push(b' ');
        input.extend_from_slice(&key((number + i * 37) % KEYS));
    }
    input.extend_from_slice(b"\r\n");
}

/// The same in Redis' protocol.
fn redis_multiget(number: u64, input: &mut Vec<u8>) {
    let keys: Vec<_> = (0..50).map(|i| key((number + i * 37) % KEYS)).collect();
    let words: Vec<&[u8]> =
        [&b"MGET"[..]].into_iter().chain(keys.iter().map(|key| &key[..])).collect();
    support::redis(&words, input);
}

fn redis_exists(number: u64, input: &mut Vec<u8>) {
    support::redis(&[b"EXISTS", &key(number)], input);
}

fn redis_expire(number: u64, input: &mut Vec<u8>) {
    support::redis(&[b"EXPIRE", &key(number), b"3600"], input);
}

/// Of counters, which are not there at first and stay below 10.
fn redis_incr(number: u64, input: &mut Vec<u8>) {
    support::redis(&[b"INCR", &key(KEYS + number / 2)], input);
}

/// SET, EXPIRE and GET on two keys, in a transaction.
fn redis_multi(number: u64, input: &mut Vec<u8>) {
    support::redis(&[b"MULTI"], input);
    support::redis_set(number, input);
    redis_expire(number, input);
    support::redis_get((number + 37) % KEYS, input);
    support::redis(&[b"EXEC"], input);
}

fn redis_rename(number: u64, input: &mut Vec<u8>) {
    let (key, other) = (key(number), key(KEYS + number));
    support::redis(&[b"RENAME", &key, &other], input);
    support::redis(&[b"RENAME", &other, &key], input);
}

fn redis_eval(number: u64, input: &mut Vec<u8>) {
    support::redis(&[b"EVAL", b"return redis.call('GET', KEYS[1])", b"1", &key(number)], input);
}

/// Appends commands that are separated by semicolons.
fn unit(commands: &str, input: &mut Vec<u8>) {
    for command in commands.split(';') {
        support::redis(&Vec::from_iter(command.split_whitespace().map(str::as_bytes)), input);
    }
}

/// The counters stay at 0, so that all replies have one length.
fn five_counters(number: u64, input: &mut Vec<u8>) {
    let counters = (0..5).map(|step| format!("INCRBY c{} 0;", (number + step) % 500));
    unit(&format!("MULTI; {} EXEC", String::from_iter(counters)), input);
}

fn counter_with_ttl(number: u64, input: &mut Vec<u8>) {
    unit(&format!("MULTI; INCRBY c{0} 0; EXPIRE c{0} 60; EXEC", number % 500), input);
}

fn finish_job(number: u64, input: &mut Vec<u8>) {
    let job = format!("j{}", number % 500);
    let commands = format!("HSET {job} state done; ZADD done {number} {job}; SREM busy {job}");
    unit(&format!("MULTI; {commands}; PUBLISH ended {job}; EXEC"), input);
}

fn optimistic_set(number: u64, input: &mut Vec<u8>) {
    support::redis(&[b"WATCH", &key(number)], input);
    support::redis_get(number, input);
    support::redis(&[b"MULTI"], input);
    support::redis_set(number, input);
    support::redis(&[b"EXEC"], input);
}

fn rate_limit(number: u64, input: &mut Vec<u8>) {
    let script = b"local n = redis.call('incrby', KEYS[1], 0) redis.call('pexpire', KEYS[1], ARGV[1]) return n";
    support::redis(&[b"EVAL", script, b"1", &key(KEYS + number % 500), b"60000"], input);
}

fn pass_job(_: u64, input: &mut Vec<u8>) {
    unit("LPUSH a x; RPOPLPUSH a b; BRPOP b 1", input);
}

fn move_member(number: u64, input: &mut Vec<u8>) {
    unit(&format!("SADD a e{0}; SMOVE a b e{0}; SMOVE b a e{0}", number % 100), input);
}

impl Scenario {
    fn repetitions(&self) -> usize {
        let keys = self.depth * if self.name.contains("multiget") { 50 } else { 1 };
        REQUESTS / keys
    }

    /// Prepares for the longer run and feeds `repetitions` inputs, each of which gets a reply.
    fn run(&self, repetitions: usize) {
        let (memory_bytes, eviction) = (self.memory_bytes, self.eviction);
        let shard = ShardConfig { memory_bytes, eviction, ..ShardConfig::tiny() };
        // Where items are evicted they differ in age, as they do in life.
        let (fill, step) = match memory_bytes {
            SCARCE_BYTES => (4 * KEYS, Duration::from_millis(1)),
            _ => (KEYS, Duration::ZERO),
        };
        let mut node = Node::of(&shard, self.cores).with_scripts().fill(fill, step);
        let evicted = node.engine.shard().counters().evictions;
        assert_eq!(evicted > 0, self.memory_bytes == SCARCE_BYTES, "{evicted} evicted");
        let inputs = pipelines(self.write, self.depth, self.keys, self.repetitions());
        for input in &inputs[..repetitions] {
            let replies = node.feed(input);
            assert_eq!(
                replies.len(),
                self.depth * self.reply_bytes,
                "{}: {}",
                self.name,
                String::from_utf8_lossy(replies)
            );
        }
    }

    /// Instructions per repetition.
    fn count(&self) -> Result<f64, String> {
        let whole = self.repetitions();
        // The longer run last: its profile is the one that stays.
        let [short, long] = [whole / 2, whole].map(|repetitions| self.callgrind(repetitions));
        Ok((long? - short?) as f64 / (whole - whole / 2) as f64)
    }

    fn callgrind(&self, repetitions: usize) -> Result<u64, String> {
        let out = directory().join(format!("{}.out", self.name.replace([' ', ',', ':'], "-")));
        let program = env::current_exe().map_err(|error| error.to_string())?;
        let output = Command::new("valgrind")
            .args(["--tool=callgrind", "--quiet"])
            .arg(format!("--callgrind-out-file={}", out.display()))
            .arg(program)
            .env(SCENARIO, format!("{repetitions} {}", self.name))
            .stdin(Stdio::null())
            .output()
            .map_err(|error| format!("valgrind: {error}"))?;
        if !output.status.success() {
            return Err(format!("{}: {}", self.name, String::from_utf8_lossy(&output.stderr)));
        }
        let text = fs::read_to_string(&out).map_err(|error| format!("{out:?}: {error}"))?;
        let total = text.lines().find_map(|line| line.strip_prefix("totals: "));
        total.and_then(|total| total.trim().parse().ok()).ok_or(format!("no totals in {out:?}"))
    }
}

fn main() -> ExitCode {
    if let Ok(asked) = env::var(SCENARIO) {
        let (repetitions, name) = asked.split_once(' ').expect("repetitions and a name");
        let scenario = SCENARIOS.iter().find(|scenario| scenario.name == name).expect("a name");
        scenario.run(repetitions.parse().expect("a number of repetitions"));
        return ExitCode::SUCCESS;
    }
    if !support::is_measuring() {
        SCENARIOS.iter().for_each(|scenario| scenario.run(scenario.repetitions() / 4));
        println!("{} scenarios answer as they should", SCENARIOS.len());
        return ExitCode::SUCCESS;
    }
    match measure() {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(reason) => {
            eprintln!("instructions: {reason}");
            ExitCode::FAILURE
        }
    }
}

/// Counts, prints, and judges or renews. False when something got worse.
fn measure() -> Result<bool, String> {
    if Command::new("valgrind").arg("--version").output().is_err() {
        println!("SKIPPED: valgrind is not installed");
        return Ok(true);
    }
    let arguments: Vec<String> = env::args().skip(1).filter(|a| a != "--bench").collect();
    let renews = arguments.iter().any(|argument| argument == "--renew");
    let wanted = arguments.iter().find(|argument| !argument.starts_with('-'));
    let here = environment();
    let (there, baseline) = read_baseline();
    let judged = there == here && !renews;
    fs::create_dir_all(directory()).map_err(|error| error.to_string())?;
    let mut fresh = String::new();
    let mut worse = Vec::new();
    println!("{:40} {:>10} {:>10}", "instructions per request", "baseline", "now");
    for scenario in &SCENARIOS {
        if wanted.is_some_and(|wanted| !scenario.name.contains(wanted.as_str())) {
            continue;
        }
        let now = scenario.count()? / scenario.depth as f64;
        writeln!(fresh, "{now:.1}\t{}", scenario.name).expect("a string takes everything");
        let Some(&before) = baseline.get(scenario.name) else {
            println!("{:40} {:>10} {now:10.1}", scenario.name, "");
            continue;
        };
        let change = 100.0 * (now / before - 1.0);
        println!("{:40} {before:10.1} {now:10.1} {change:+6.1} %", scenario.name);
        if change > TOLERANCE_PERCENT {
            worse.push(scenario.name);
        } else if change < -TOLERANCE_PERCENT && judged {
            println!("{:40} fewer: renew the baseline, so that they stay so few", "");
        }
    }
    if renews {
        let path = baseline_path();
        fs::write(&path, format!("{here}{fresh}")).map_err(|error| error.to_string())?;
        println!("written to {}", path.display());
    } else if !judged {
        println!("SKIPPED: not judged, since the baseline is from elsewhere");
        println!("baseline:\n{there}here:\n{here}");
    } else if !worse.is_empty() {
        println!("more than {TOLERANCE_PERCENT} % worse: {}", worse.join("; "));
    }
    Ok(worse.is_empty() || !judged)
}

fn directory() -> PathBuf {
    Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("instructions")
}

fn baseline_path() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("instructions.baseline")
}

/// The baseline's environment, and its counts by scenario.
fn read_baseline() -> (String, BTreeMap<String, f64>) {
    let text = fs::read_to_string(baseline_path()).unwrap_or_default();
    let counts = text.lines().filter_map(|line| {
        let (count, name) = line.split_once('\t')?;
        Some((name.to_string(), count.parse().ok()?))
    });
    let environment = text.lines().filter(|line| line.starts_with('#'));
    (environment.map(|line| format!("{line}\n")).collect(), counts.collect())
}

/// What counts depend on besides the code.
fn environment() -> String {
    let said = |program: &str, argument: &str| {
        let output = Command::new(program).arg(argument).output();
        String::from_utf8(output.map(|output| output.stdout).unwrap_or_default())
            .unwrap_or_default()
    };
    let compiler = said(&env::var("RUSTC").unwrap_or("rustc".into()), "-vV");
    let field = |name| compiler.lines().find_map(|line| line.strip_prefix(name)).unwrap_or("?");
    let library = said("ldd", "--version");
    let cpu = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let has = |flag| cpu.split_whitespace().any(|word| word == flag);
    // Valgrind's own CPU has no others that the C library would choose its routines by.
    let features = ["avx2", "bmi2"].into_iter().filter(|flag| has(*flag));
    format!(
        "# rustc {}, {}\n# {}\n# {}\n# CPU with {}\n",
        field("release: "),
        field("host: "),
        library.lines().next().unwrap_or("no ldd"),
        said("valgrind", "--version").trim(),
        features.collect::<Vec<_>>().join(" ")
    )
}
