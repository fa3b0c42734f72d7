//! `ringlane verify`: compares the keys and function libraries of a node or cluster with those of a source.
//!
//! The first pass scans the source and reads each key on both sides. The second scans the node for keys
//! that the source lacks. The two sides are never read at one moment, so a key that is not equal is only a
//! *suspect*, and is read again. It differs once neither side has changed it for the tolerance.
//!
//! Rejected alternative: digests that the servers compute, since Redis allows `DEBUG DIGEST` only if so
//! configured, and its result depends on the representation.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::RandomState;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;

use super::pace::Pace;
use super::survey::missing_shards;
use super::tally::KeyName;
use super::{PeerAccess, REPORT_EVERY, libraries, unreadable};
use crate::client::Port;
use crate::dialling::Dialling;
use crate::local_node::{CLIENT_DEFAULT, PortKind};
use digest::{Outcome, Reading, Trace, compare};
use findings::Findings;
use ringlane_config::values::{PositiveNumber, UnitDuration, printable};
use side::Side;

mod digest;
mod findings;
mod side;

/// How many pauses the tolerance is divided into. A suspect is read again after each.
const STABLE_ROUNDS: u32 = 2;
/// Most times that a suspect is read again.
const ROUNDS_MAX: u32 = 10;
/// The memory of suspects at which the scan pauses until they are decided.
const SUSPECT_BYTES_MAX: usize = 32 << 20;

/// Which node is compared, and with what.
#[derive(Args, Debug)]
pub(crate) struct VerifyArguments {
    /// Client address of the node, or the path of its unix socket
    /// [default: that of --config, or 127.0.0.1:11211]
    #[arg(long, value_name = "ADDR:PORT")]
    address: Option<String>,
    /// The source: a running Ringlane, Redis or Valkey; repeat the flag for each shard of a Redis Cluster
    #[arg(long, value_name = "ADDR:PORT", required = true)]
    peer: Vec<String>,
    /// How far TTLs may differ, and how long a write may take to reach both sides
    #[arg(long, value_name = "DURATION", default_value = "2s")]
    tolerance: UnitDuration,
    /// Maximum keys per second [default: no limit]
    #[arg(long, value_name = "COUNT")]
    rate: Option<PositiveNumber>,
    #[command(flatten)]
    dialling: Dialling,
    #[command(flatten)]
    access: PeerAccess,
}

/// A key that has not been found equal yet.
struct Suspect {
    database: u64,
    key: Vec<u8>,
    /// The index of the peer that has listed it; `None` if the node has.
    peer: Option<usize>,
    /// What the source and the node had at the last comparison.
    traces: Option<[Trace; 2]>,
    /// The comparisons in a row that have found the same.
    stable_rounds: u32,
}

struct Verification<'a> {
    node: Side<'a>,
    peers: Vec<Side<'a>>,
    tolerance: Duration,
    pace: Pace,
    hasher: RandomState,
    suspects: VecDeque<Suspect>,
    suspect_bytes: usize,
    findings: Findings,
    /// The keys that this pass has listed, and how many INFO has announced.
    listed: u64,
    expected: u64,
    pass: &'static str,
    reported: Instant,
}

/// Runs the command, which prints its own output.
pub(crate) fn verify(mut arguments: VerifyArguments) -> Result<ExitCode, String> {
    arguments.dialling.complete(PortKind::Client, &mut arguments.address).map_err(|it| it.0)?;
    let address = arguments.address.as_deref().unwrap_or(CLIENT_DEFAULT);
    let node = Side::open(Port::Client(address, &arguments.dialling), true)?;
    let dialling = arguments.access.dialling();
    let peers = arguments.peer.iter().map(|it| Side::open(Port::Client(it, &dialling), false));
    let peers = peers.collect::<Result<Vec<_>, _>>()?;
    if let Some(peer) = peers.iter().find(|it| it.survey.is_of_same_keys(&node.survey)) {
        return Err(format!(
            "--peer {} is the node itself, or in its cluster: name the source",
            peer.port
        ));
    }
    if missing_shards([&node.survey]).is_some() {
        return Err(format!("{address} lists only its own slots: use the node's main port"));
    }
    if let Some(gap) = missing_shards(peers.iter().map(|it| &it.survey)) {
        return Err(gap);
    }
    let verification = Verification {
        node,
        peers,
        tolerance: arguments.tolerance.0,
        pace: Pace::new(arguments.rate.map(|rate| rate.0)),
        hasher: RandomState::new(),
        suspects: VecDeque::new(),
        suspect_bytes: 0,
        findings: Findings::default(),
        listed: 0,
        expected: 0,
        pass: "",
        reported: Instant::now(),
    };
    verification.run()
}

impl Verification<'_> {
    fn run(mut self) -> Result<ExitCode, String> {
        let surveys = self.peers.iter().chain([&self.node]).map(|it| &it.survey);
        for gap in surveys.flat_map(|it| it.gaps.iter().chain(&it.doubts)) {
            self.findings.record_gap(gap);
        }
        self.compare_libraries()?;
        self.scan_pass("the source", &Vec::from_iter((0..self.peers.len()).map(Some)))?;
        self.scan_pass("the node", &[None])?;
        for Side { port, survey, .. } in self.peers.iter().chain([&self.node]) {
            let gap = survey.later_gap(*port).map_err(|error| unreadable(*port, &error))?;
            gap.iter().for_each(|gap| self.findings.record_gap(gap));
        }
        for gap in self.peers.iter().filter_map(|it| it.survey.weak_listing(it.port)) {
            self.findings.record_gap(&gap);
        }
        // Each key of the source was read on the node, so this can only hide a surplus key.
        if let Some(doubt) = self.node.survey.weak_listing(self.node.port) {
            eprintln!("warning: {doubt}");
        }
        Ok(self.findings.conclude())
    }

    /// Compares the keys that these peers list. `None` stands for the node.
    fn scan_pass(&mut self, name: &'static str, sides: &[Option<usize>]) -> Result<(), String> {
        let mut databases = Vec::new();
        (self.pass, self.listed, self.expected) = (name, 0, 0);
        for &peer in sides {
            let survey = &peer.map_or(&self.node, |index| &self.peers[index]).survey;
            self.expected += survey.databases.values().sum::<u64>();
            databases.extend(survey.databases.keys().map(|database| (peer, *database)));
        }
        for (peer, database) in databases {
            let mut cursor = b"0".to_vec();
            loop {
                let side = peer.map_or(&mut self.node, |index| &mut self.peers[index]);
                for keys in side.scan(database, &mut cursor)?.chunks(self.pace.batch()) {
                    self.take_listed(peer, database, keys.to_vec())?;
                }
                if cursor == b"0" {
                    break;
                }
            }
        }
        self.decide_suspects()
    }

    fn take_listed(
        &mut self,
        peer: Option<usize>,
        database: u64,
        mut keys: Vec<Vec<u8>>,
    ) -> Result<(), String> {
        self.report_progress();
        self.listed += keys.len() as u64;
        self.pace.wait(keys.len());
        if peer.is_none() {
            // The first pass has compared those.
            self.peers.iter_mut().try_for_each(|it| it.remove_existing(database, &mut keys))?;
        }
        let suspect = |key| Suspect { database, key, peer, traces: None, stable_rounds: 0 };
        self.compare_batch(keys.into_iter().map(suspect).collect(), false)?;
        if self.suspect_bytes >= SUSPECT_BYTES_MAX { self.decide_suspects() } else { Ok(()) }
    }

    /// Compares the suspects again until each has a result.
    fn decide_suspects(&mut self) -> Result<(), String> {
        for round in 1..=ROUNDS_MAX {
            if self.suspects.is_empty() {
                break;
            }
            std::thread::sleep(self.tolerance / STABLE_ROUNDS);
            self.suspect_bytes = 0;
            // Those that stay undecided go to the back, for the next round.
            let mut left = self.suspects.len();
            while left > 0 {
                self.report_progress();
                let place = |it: &Suspect| (it.peer, it.database);
                let next = self.suspects.iter().take(left.min(self.pace.batch()));
                let count = next.take_while(|it| place(it) == place(&self.suspects[0])).count();
                let batch = Vec::from_iter(self.suspects.drain(..count));
                left -= count;
                self.pace.wait(batch.len());
                self.compare_batch(batch, round == ROUNDS_MAX)?;
            }
        }
        Ok(())
    }

    /// Compares keys of one database and peer. Those without a result become suspects, unless it `is_last`.
    fn compare_batch(&mut self, batch: Vec<Suspect>, is_last: bool) -> Result<(), String> {
        let Some(&Suspect { database, peer, .. }) = batch.first() else { return Ok(()) };
        let keys = Vec::from_iter(batch.iter().map(|it| &it.key[..]));
        let of_source = match peer {
            Some(index) => self.peers[index].read(database, &keys, &self.hasher)?,
            None => self.read_any_peer(database, &keys)?,
        };
        let of_node = self.node.read(database, &keys, &self.hasher)?;
        for ((mut suspect, source), node) in batch.into_iter().zip(of_source).zip(of_node) {
            // If the other side keeps the key, it is found in the other pass.
            if source.is_absent() && (peer.is_some() || node.is_absent()) {
                self.findings.gone_keys += u64::from(peer.is_some());
                continue;
            }
            let outcome = compare(&source, &node, self.tolerance);
            if outcome == Outcome::Equal {
                self.findings.equal_keys += 1;
                continue;
            }
            let traces = [source, node].map(|reading| reading.trace(&self.hasher));
            let is_unchanged = suspect.traces.replace(traces).is_some_and(|earlier| {
                traces.iter().zip(earlier).all(|(now, earlier)| now.is_unchanged_since(earlier))
            });
            suspect.stable_rounds = if is_unchanged { suspect.stable_rounds + 1 } else { 0 };
            let name = KeyName { database, key: &suspect.key };
            if suspect.stable_rounds >= STABLE_ROUNDS {
                self.findings.record(name, outcome);
            } else if is_last {
                let why = "it keeps changing, and was never found equal";
                self.findings.record(name, Outcome::Unknown(why.into()));
            } else {
                self.suspect_bytes += size_of::<Suspect>() + suspect.key.len();
                self.suspects.push_back(suspect);
            }
        }
        Ok(())
    }

    /// Reads each key from the first peer that has it.
    fn read_any_peer(&mut self, database: u64, keys: &[&[u8]]) -> Result<Vec<Reading>, String> {
        let mut all = vec![Reading::Absent; keys.len()];
        for peer in &mut self.peers {
            let is_wanted = |at: &usize| all[*at].is_absent() && peer.survey.serves(keys[*at]);
            let places = Vec::from_iter((0..keys.len()).filter(is_wanted));
            let wanted = Vec::from_iter(places.iter().map(|at| keys[*at]));
            let readings = peer.read(database, &wanted, &self.hasher)?;
            places.into_iter().zip(readings).for_each(|(at, reading)| all[at] = reading);
        }
        Ok(all)
    }

    /// Compares the function libraries, again after the tolerance if they differ.
    fn compare_libraries(&mut self) -> Result<(), String> {
        let mut outcomes = self.library_outcomes()?;
        if outcomes.values().any(|outcome| *outcome != Outcome::Equal) {
            std::thread::sleep(self.tolerance);
            outcomes = self.library_outcomes()?;
        }
        for (name, outcome) in outcomes {
            self.findings.equal_libraries += u64::from(outcome == Outcome::Equal);
            self.findings.record(format_args!("library {}", printable(&name)), outcome);
        }
        Ok(())
    }

    fn library_outcomes(&self) -> Result<BTreeMap<String, Outcome>, String> {
        // The codes that the source and the node have under each name.
        let mut all = BTreeMap::<String, [BTreeSet<Vec<u8>>; 2]>::new();
        for (side, place) in self.peers.iter().map(|peer| (peer, 0)).chain([(&self.node, 1)]) {
            match side.libraries()? {
                Ok(codes) => codes.into_iter().for_each(|code| {
                    all.entry(libraries::name(&code)).or_default()[place].insert(code);
                }),
                Err(why) => {
                    let outcome = Outcome::Unknown(format!("on {}, {why}", side.port));
                    return Ok([("*".into(), outcome)].into());
                }
            }
        }
        let outcome = |[source, node]: [BTreeSet<Vec<u8>>; 2]| match () {
            () if source == node => Outcome::Equal,
            () if node.is_empty() => Outcome::Different(digest::MISSING, String::new()),
            () if source.is_empty() => Outcome::Different(digest::EXTRA, String::new()),
            () => Outcome::Different("different code", String::new()),
        };
        Ok(all.into_iter().map(|(name, codes)| (name, outcome(codes))).collect())
    }

    fn report_progress(&mut self) {
        if self.reported.elapsed() >= REPORT_EVERY {
            let Self { listed, pass, findings, suspects, .. } = &*self;
            let (all, undecided) = (self.expected.max(*listed).max(1), suspects.len());
            let percent = listed * 100 / all;
            eprintln!("{percent} % of {all} keys of {pass}: {findings}, {undecided} undecided");
            self.reported = Instant::now();
        }
    }
}
