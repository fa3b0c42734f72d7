//! Recovery: after a crash, a stop or a restore, the keys and the function libraries are those of one
//! moment of the history, and that moment is no earlier than the persistence mode promises.
//!
//! One client sends generated writes to real processes, so the history is a sequence. A reference
//! server without persistence then executes the same writes, and shows what each key held after each
//! of them. The check looks for a moment at which every key held what was recovered.
//!
//! A crash is `kill -9`. Power cuts are simulated in `crates/testing/src/power_cuts.rs`. Limits in
//! time, such as the 20 ms that `--fsync everysec` may lose, are not checked: only replies and
//! finished snapshots count as promises.

mod contents;
mod deployment;
mod history;
mod modes;
mod plan;
mod session;

use std::time::Duration;

use ringlane_harness::cpu;

use crate::explore::{Case, Check, Random, Report, explore};
use contents::Reference;
use deployment::Deployment;
use modes::{Ending, Mode};
use plan::{Setup, Step, Write};
use session::{Outcome, Session};

/// Related modes, which take turns.
struct Recovery {
    name: &'static str,
    modes: &'static [Mode],
}

impl Check for Recovery {
    type Setup = Setup;
    type Step = Step;

    fn name(&self) -> String {
        format!("recovery: {}", self.name)
    }

    fn case_count(&self) -> u64 {
        self.modes.len() as u64
    }

    fn generate(&self, number: u64, random: &mut Random) -> Case<Setup, Step> {
        plan::generate(self.modes[number as usize % self.modes.len()], random)
    }

    fn run(&self, setup: &Setup, steps: &[Step], report: &mut Report) {
        report.subject = setup.mode.name.into();
        let mut run = Run::start(setup);
        steps.iter().for_each(|step| run.execute(step, report));
        run.end(report);
        run.recover(report);
    }
}

/// One case on its way. Moment `n` is the state after the first `n` writes.
struct Run<'c> {
    setup: &'c Setup,
    deployment: Deployment,
    session: Session,
    /// The writes that have a reply and may be recovered.
    acknowledged: Vec<(&'c Write, Outcome)>,
    /// The writes of the last pipeline.
    pipeline: Vec<&'c Write>,
    /// The earliest moment that may be recovered.
    promised: usize,
    /// The moment at which the running snapshot was requested.
    snapshot_start: usize,
    /// The earliest moment that a finished snapshot may hold.
    saved: usize,
    has_backup: bool,
}

impl<'c> Run<'c> {
    fn start(setup: &'c Setup) -> Self {
        let deployment = Deployment::start(setup);
        Self {
            setup,
            session: deployment.connect(),
            deployment,
            acknowledged: Vec::new(),
            pipeline: Vec::new(),
            promised: 0,
            snapshot_start: 0,
            saved: 0,
            has_backup: false,
        }
    }

    fn execute(&mut self, step: &'c Step, report: &mut Report) {
        let now = self.acknowledged.len();
        match step {
            Step::Write(write) => {
                let outcome = self.session.write(write);
                outcome.accepted(write).for_each(|(words, _)| report.count(&plan::name(words)));
                report.count(&format!("{:?}", write.place));
                if !self.has_backup {
                    self.acknowledged.push((write, outcome));
                }
            }
            Step::Pipelined(write) => self.pipeline.push(write),
            Step::BeginSnapshot => {
                self.session.call("BGSAVE SCHEDULE");
                self.snapshot_start = now;
            }
            Step::Pause => std::thread::sleep(Duration::from_millis(50)),
            Step::AwaitSnapshot => {
                self.session.wait_for_snapshots();
                self.saved = self.snapshot_start;
                self.promised = self.promised.max(self.saved);
            }
            Step::AwaitSync => {
                assert_eq!(self.session.call("WAITAOF 1 0 0").list()[0].number(), Some(1));
                self.promised = now;
            }
            Step::Restart { cores } => {
                self.deployment.stop();
                self.deployment.restart(*cores);
                (self.session, self.promised) = (self.deployment.connect(), now);
            }
            Step::Backup => {
                self.deployment.back_up();
                (self.has_backup, self.promised) = (true, now);
            }
        }
    }

    /// Ends the processes in the way of the mode.
    fn end(&mut self, report: &mut Report) {
        let Setup { mode, pipeline_replies, crash_delay_micros, .. } = *self.setup;
        let replies = pipeline_replies.min(self.pipeline.len());
        if mode.ending == Ending::Stop || mode.ending == Ending::Crash && mode.keeps_every_write {
            self.promised = self.acknowledged.len() + replies;
        }
        self.session.send(&self.pipeline);
        self.pipeline[..replies].iter().for_each(|write| _ = self.session.receive(write));
        std::thread::sleep(Duration::from_micros(crash_delay_micros));
        match mode.ending {
            Ending::Crash => self.deployment.kill(),
            Ending::Stop | Ending::Restore => _ = self.deployment.stop(),
        }
        if self.has_backup {
            self.deployment.restore();
        }
        report.count(mode.name);
    }

    /// Starts the processes again, and compares their data with the history.
    fn recover(mut self, report: &mut Report) {
        self.deployment.restart(self.setup.recovery_cores);
        let mut reference = Reference::start();
        for (write, outcome) in &self.acknowledged {
            reference.execute(write, Some(outcome));
        }
        self.pipeline.iter().for_each(|write| reference.execute(write, None));
        let history = reference.into_history();
        let mut recovered = contents::read_all(&mut self.deployment.connect(), history.items());
        let shifted = contents::undo_expiry_shifts(&mut recovered);
        // The log is complete only when the node has stopped.
        let may_discard = self.setup.mode.may_discard_shards();
        let needs_log = may_discard || !shifted.is_empty();
        let log = if needs_log { self.deployment.stop() } else { String::new() };
        // One replica's memory is no loss while the others have theirs.
        let warning = if self.setup.mode.has_leader || self.setup.mode.has_groups {
            "may be lost"
        } else {
            "in the middle of a write"
        };
        if may_discard && log.contains(warning) {
            // The node has said so, and goes back to its last snapshot, or to no keys at all.
            report.count("discarded memory");
            self.promised = self.saved;
            if recovered.iter().all(|(item, it)| it.is_none() || item.key_name().is_none()) {
                recovered.remove(&history::Item::Libraries);
            }
        }
        // An earlier restart may have moved the time, and the log or a snapshot has kept that.
        let is_warned = |log: &String| log.contains("capped at 68 years");
        if !shifted.is_empty() && !is_warned(&log) && !is_warned(&self.deployment.earlier_logs) {
            report.fail(
                "a distant expiry time moves closer without a warning",
                format!("{shifted:?}"),
            );
        }
        for (kind, detail) in history.judge(&recovered, self.promised) {
            report.fail(kind, detail);
        }
    }
}

fn check(name: &'static str, modes: &'static [Mode]) {
    cpu::take_slot();
    let exercised = ["Plain", "Multi", "Script", "FUNCTION", "XREADGROUP", "LMOVE", "SPOP"];
    let names = modes.iter().map(|mode| mode.name);
    explore(&Recovery { name, modes }).assert_covers(names.chain(exercised));
}

#[test]
fn snapshots() {
    check("snapshots", modes::SNAPSHOTS);
}

#[test]
fn write_ahead_log() {
    check("write-ahead log", modes::LOG);
}

#[test]
fn warm_restart() {
    check("warm restart", modes::WARM);
}

#[test]
fn backup_and_restore() {
    check("backup and restore", modes::BACKUP);
}

#[test]
fn replicated_log() {
    check("replicated log", modes::REPLICATED_LOG);
}

#[test]
fn several_groups() {
    check("several groups", modes::GROUPS);
}
