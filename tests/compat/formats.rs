//! Pins the server's output for a fixed input to the version number of each storage format.
//!
//! A server with one core executes `input/small.txt`. The decoders in this file, which share no
//! code with the server, list the written data without times, CAS tokens, random ids and checksums.
//! The listing must equal the one that is recorded for the version in the file's header. Opening
//! the fixtures checks the readers; this check also finds a writer that has changed while its
//! reader accepts both layouts.
//!
//! The placement of items in warm-restart memory depends on a random secret, so only its header is
//! listed. `what_is_in_the_memory_changes_only_with_a_version` in `crates/shard` pins the rest.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use ringlane_cluster_types::recovery_metadata::RecoveryMetadata;
use ringlane_snapshot::SnapshotManifest;
use ringlane_types::wire::Reader;

use crate::dumps;
use crate::node::{Node, RECORDED_AT, ShiftedClock, scratch, word};
use crate::release::{Facts, Release, file_name, files};
use crate::script::execute;
use crate::stored_data::DataDirectory;

/// Listings by format and version, such as `snapshot-2`.
type Listings = BTreeMap<String, Facts>;

struct Cursor<'a>(&'a [u8]);

impl<'a> Cursor<'a> {
    fn take(&mut self, count: usize) -> &'a [u8] {
        self.0.split_off(..count).expect("the layout has changed: a field exceeds its file")
    }

    /// A little-endian number of `width` bytes.
    fn number(&mut self, width: usize) -> usize {
        self.take(width).iter().rev().fold(0, |sum, &byte| sum << 8 | usize::from(byte))
    }

    /// Bytes that follow their length.
    fn prefixed(&mut self, width: usize) -> &'a [u8] {
        let length = self.number(width);
        self.take(length)
    }

    /// Reads the fields of a record, and shows those that do not vary between runs. A field is a
    /// width in bytes, `_` and a width if it varies, or `$` and the width of a length prefix.
    fn render(&mut self, fields: &str) -> String {
        let render = |field: &str| {
            let width = field.trim_start_matches(['_', '$']).parse().unwrap();
            match &field[..1] {
                "_" => "_".repeat(self.take(width).len().min(1)),
                "$" => format!("\"{}\"", without_times(self.prefixed(width))),
                _ => self.take(width).iter().map(|byte| format!("{byte:02x}")).collect(),
            }
        };
        fields.split_whitespace().map(render).collect::<Vec<String>>().join(" ")
    }

    /// Checks the magic bytes and returns the version that follows them.
    fn version(&mut self, magic: &str) -> usize {
        assert_eq!(self.take(8), magic.as_bytes());
        self.number(4)
    }
}

/// Escapes bytes, and replaces the current time in milliseconds, binary or decimal.
fn without_times(mut bytes: &[u8]) -> String {
    let is_now = |millis: u64| (RECORDED_AT..RECORDED_AT + 1000).contains(&(millis / 1000));
    let mut text = String::new();
    while let [first, rest @ ..] = bytes {
        let decimal = bytes.get(..13).and_then(|it| str::from_utf8(it).ok()?.parse().ok());
        let (shown, rest) = if bytes.first_chunk().is_some_and(|it| is_now(u64::from_le_bytes(*it)))
        {
            ("<now>".into(), &bytes[8..])
        } else if decimal.is_some_and(is_now) {
            ("<decimal now>".into(), &bytes[13..])
        } else {
            (first.escape_ascii().to_string(), rest)
        };
        text += &shown;
        bytes = rest;
    }
    text
}

fn snapshot(bytes: &[u8], listings: &mut Listings) {
    let mut file = Cursor(bytes);
    let listing = listings.entry(format!("snapshot-{}", file.version("RLSNAP-C"))).or_default();
    listing.insert(format!("header {}", file.render("_8 4")));
    while !file.0.is_empty() {
        let length = file.number(8);
        assert_eq!(file.number(8), length, "the batch is not compressed");
        file.take(16);
        let mut batch = Cursor(file.take(length));
        while !batch.0.is_empty() {
            let (kind, key) = (batch.number(1), batch.render("1 $2"));
            let item = batch.render(if kind == 4 { "" } else { "1 1 4 _8 8 _4 $4" });
            listing.insert(format!("record {key} => {kind:02x} {item}"));
        }
    }
}

fn manifest(bytes: &[u8], listings: &mut Listings) {
    let mut file = Cursor(bytes);
    let listing = listings.entry(format!("snapshot-{}", file.version("RLSNAP-M"))).or_default();
    file.take(12);
    file.prefixed(1);
    let fields = file.render("$1 8 _8 _24 1 4 _16 8 8 _16 _128 128 _512 16 $4 _8");
    listing.insert(format!("manifest => {fields}, then {} bytes", file.0.len()));
}

fn log(bytes: &[u8], listings: &mut Listings) {
    let mut file = Cursor(bytes);
    let listing = listings.entry(format!("log-{}", file.version("RLJOURNL"))).or_default();
    listing.insert(format!("header => {}", file.render("8 _8 8 _8 8 1 _8")));
    while file.0.iter().any(|&byte| byte != 0) {
        assert_eq!(file.take(4), b"RLJB");
        file.take(4);
        let length = file.number(8);
        file.take(24);
        let mut batch = Cursor(file.take(length));
        while !batch.0.is_empty() {
            let kind = batch.number(1);
            let optional = |bit, field| if kind & bit == 0 { "" } else { field };
            let fields = batch.render(&match kind & 0x0f {
                1 => "2 _8".into(),
                2 => "16 128".into(),
                3 => "$4".into(),
                4 => "2 8".into(),
                5 => "1 $2 8".into(),
                6 => format!("1 $2 {} _8 8 1 2 $4", optional(0x10, "_8")),
                7 => {
                    let more = [optional(0x20, "4"), optional(0x40, "8"), optional(0x80, "8")];
                    format!("1 $2 1 1 _8 {} $4", more.join(" "))
                }
                8 => String::new(),
                9 => "_8 $4".into(),
                12 => "1 $2 1 $2 _16 8 4".into(),
                _ => panic!("the layout has changed: a log record has the kind {kind:#x}"),
            });
            listing.insert(format!("record {kind:02x} {fields}"));
        }
    }
}

/// The second number stands for the slab classes and hashes, and changes with `STATE_VERSION`.
fn memory(bytes: &[u8], listings: &mut Listings) {
    let mut file = Cursor(bytes);
    let (version, sizes, layout) =
        (file.version("RLMEMORY"), file.render("4 4 4"), file.render("8"));
    let fields = file.render("8 8 8 _8 $1 _8 8");
    let words = file.number(4);
    file.take(8 * words + 8);
    let fact = format!("header => {sizes} {fields}, {words} words, then {}", file.render("16"));
    listings.entry(format!("memory-{version}-{layout}")).or_default().insert(fact);
}

/// A payload ends with `:VERSION:FLAGS:CHECKSUM`.
fn dump(name: &str, payload: &[u8], listings: &mut Listings) {
    let (content, checksum) = payload.split_at(payload.len() - 17);
    assert!(checksum[0] == b':' && checksum[1..].iter().all(u8::is_ascii_hexdigit));
    let version = content.rsplit(|&byte| byte == b':').nth(1).unwrap().escape_ascii();
    let listing = listings.entry(format!("dump-{version}")).or_default();
    listing.insert(format!("{name} => {}", without_times(content)));
}

/// Version 1 of the file `limits`, for the flags of [`current_listings`].
const LIMITS_1: &[u8] = b"RLLIMITS-1              4194304    1048576  16\n";

fn list_files(directory: &Path, listings: &mut Listings) {
    for path in files(directory) {
        let bytes = fs::read(&path).unwrap();
        match file_name(&path) {
            "core-0" => snapshot(&bytes, listings),
            "manifest" => manifest(&bytes, listings),
            "libraries" => dump("libraries", &bytes, listings),
            _ if bytes.starts_with(b"RLMEMORY") => memory(&bytes, listings),
            _ if bytes.starts_with(b"RLJOURNL") => log(&bytes, listings),
            "limits" => assert_eq!(bytes, LIMITS_1, "a new layout needs a new version"),
            "log-newest-0000000001" => assert_eq!(bytes, b"", "only the name has a meaning"),
            "lock" | "log-lock" | "seed" => {}
            other => panic!("{other} is a new kind of file: give it a version and a fixture"),
        }
    }
}

fn current_listings(release: &Release) -> Listings {
    let (clock, mut listings) = (ShiftedClock::at(RECORDED_AT), Listings::new());
    for (flag, data, signal) in [
        ("--snapshot-dir", DataDirectory(scratch()), "TERM"),
        ("--fsync always --log-dir", DataDirectory(scratch()), "KILL"),
        ("--memory-dir", DataDirectory::in_memory(), "TERM"),
    ] {
        let flags = format!("-m 4 --memory-max 4 -I 1m --scripts on {flag} {}", word(&data.0));
        let node = Node::start(&clock, 1, &flags);
        execute(&node.server, &release.input("small.txt"));
        for (key, payload) in dumps::payloads(&node.server) {
            dump(&key.escape_ascii().to_string(), &payload, &mut listings);
        }
        node.server.signal(signal);
        node.server.ended();
        list_files(&data.0, &mut listings);
    }
    listings
}

#[test]
#[ignore = "writes the records of a release"]
fn record() {
    let release = &ringlane_harness::skip_unless!(Release::to_record(), "RINGLANE_RECORD");
    for (format, listing) in current_listings(release) {
        release.write_facts(&format!("formats/{format}.txt"), &listing);
    }
}

#[test]
fn each_format_is_written_as_recorded_for_its_version() {
    let (mut written, mut pinned, mut faults) = (BTreeSet::new(), BTreeSet::new(), Vec::new());
    for release in Release::all().into_iter().chain(["log-4", "snapshot-4"].map(Release::named)) {
        for (format, listing) in current_listings(&release) {
            let name = format!("formats/{format}.txt");
            if release.path(&name).exists() {
                let mut recorded = release.facts(&name);
                // Streams have moved on to `rl3`.
                recorded.retain(|it| format != "dump-rl2" || !it.starts_with("stream:"));
                for (verb, lines) in
                    [("lacks", &recorded - &listing), ("adds", &listing - &recorded)]
                {
                    faults.extend(lines.iter().take(5).map(|it| format!("{format} {verb}: {it}")));
                }
                pinned.insert(format.clone());
            }
            written.insert(format);
        }
    }
    faults.extend(written.difference(&pinned).map(|format| format!("{format} has no fixture")));
    let rule = "a new layout needs a new version and fixtures (docs/internals/compatibility.md)";
    assert!(faults.is_empty(), "{rule}:\n{}", faults.join("\n"));
    for format in ["snapshot-", "log-", "memory-", "dump-"] {
        assert!(written.iter().any(|it| it.starts_with(format)), "no {format} file was written");
    }
}

/// Only cluster nodes store recovery metadata, which has the version of the file that contains it.
#[test]
fn the_recovery_metadata_of_cluster_data_is_written_as_recorded() {
    let mut compared = 0;
    for release in Release::all().into_iter().chain([Release::named("snapshot-4")]) {
        for path in files(&release.path("stored/cluster-snapshots")) {
            let bytes = fs::read(&path).unwrap();
            if file_name(&path) == "manifest"
                && Cursor(&bytes).version("RLSNAP-M") == ringlane_snapshot::FORMAT_VERSION as usize
            {
                let recorded =
                    &SnapshotManifest::decode(&bytes).unwrap().files[0].summary.recovery_metadata;
                let mut written = Vec::new();
                RecoveryMetadata::read(&mut Reader::new(recorded)).unwrap().write(&mut written);
                assert_eq!(&written, recorded, "{}", path.display());
                compared += 1;
            }
        }
    }
    assert!(compared > 0, "no cluster fixture has the current snapshot version");
}
