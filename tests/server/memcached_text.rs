//! Replays the transcripts in `tests/data/memcached` against live servers and compares every byte.
//!
//! The same files run against this server and, if installed, against memcached, so they describe
//! memcached's actual behaviour. `crates/harness/src/transcript.rs` describes their format.
//!
//! `RINGLANE_TRANSCRIPT_ADDR=host:port` replays them against an already running server.

use std::path::{Path, PathBuf};

use ringlane_harness::transcript::{Kind, Transcript};
use ringlane_harness::{Server, reference, require, skip_unless};

#[test]
fn ringlane_answers_as_the_transcripts_say() {
    if let Ok(address) = std::env::var("RINGLANE_TRANSCRIPT_ADDR") {
        return play_all(|_| (address.clone(), None), Kind::Ringlane, false);
    }
    let start = |options: &[&str]| Some(Server::listening(&[&["--cores", "2"], options].concat()));
    play_all(|options| started(start, options), Kind::Ringlane, true);
}

#[test]
fn memcached_answers_as_the_transcripts_say() {
    require!(reference::recorded_memcached(), "memcached 1.6.18");
    play_all(|options| started(reference::memcached, options), Kind::Memcached, true);
}

/// Where a server listens, and the server if it is to end with the transcript.
type Started = (String, Option<Server>);

fn started(start: impl Fn(&[&str]) -> Option<Server>, options: &[String]) -> Started {
    ringlane_harness::users::guard_users();
    let options: Vec<&str> = options.iter().map(String::as_str).collect();
    let server = start(&options).expect("the server is installed");
    (server.address().to_string(), Some(server))
}

/// Whether a transcript can be played. A server that is already running cannot be given options.
fn is_playable(name: &str, transcript: &Transcript, may_start: bool) -> bool {
    skip_unless!(may_start || transcript.options.is_empty(), "a server with the options of {name}");
    true
}

/// Plays every transcript, several at a time, and reports all that went wrong.
fn play_all(start: impl Fn(&[String]) -> Started + Sync, kind: Kind, may_start: bool) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/memcached");
    let mut files: Vec<PathBuf> = std::fs::read_dir(&folder)
        .expect("the transcripts are there")
        .map(|file| file.expect("a readable folder").path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "txt"))
        .collect();
    files.sort();
    if let Ok(only) = std::env::var("RINGLANE_TRANSCRIPT") {
        files.retain(|path| path.to_string_lossy().contains(&only));
    }
    assert!(!files.is_empty(), "no transcripts");
    let queue = std::sync::Mutex::new(files.iter());
    let failures = std::sync::Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                loop {
                    let next = queue.lock().expect("no player panics").next();
                    let Some(path) = next else { break };
                    let name = path.file_name().expect("a file").to_string_lossy().into_owned();
                    let text = std::fs::read(path).expect("a readable transcript");
                    let text = String::from_utf8(text).expect("transcripts are UTF-8");
                    let transcript = Transcript::parse(&text)
                        .unwrap_or_else(|(line, problem)| panic!("{name}:{line}: {problem}"));
                    if !is_playable(&name, &transcript, may_start) || transcript.is_empty_for(kind)
                    {
                        continue;
                    }
                    let (address, _server) = start(&transcript.options);
                    if let Err((line, problem)) = transcript.play(&address, kind) {
                        let failure = format!("{name}:{line}: {problem}");
                        failures.lock().expect("no player panics").push(failure);
                    }
                }
            });
        }
    });
    let mut failures = failures.into_inner().expect("no player panics");
    failures.sort();
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}
