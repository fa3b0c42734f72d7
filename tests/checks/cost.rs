//! Measures every command of the table at two sizes, and compares the growth of its cost with the
//! complexity that Redis documents.
//!
//! The costs are instructions, bytes logged and bytes sent between nodes. One [`Dimension`] at a time
//! becomes 100 times larger. A cost must stay about the same, unless `cost/complexity.rs` lets it be
//! linear. Instructions are counted on one core of a standalone node, up to the reply.
//!
//! With `--nocapture` each failure prints its growth, and with `RINGLANE_SIM_TRACE=1` each comparison.

mod callgrind;
mod ceiling;
mod complexity;
mod fixture;
mod probe;
mod threads;

use std::cell::RefCell;
use std::collections::BTreeMap;

use rand::SeedableRng;
use ringlane_harness::{has_tool, require};
use ringlane_protocol::resp::RespCommand;
use ringlane_simulation::{Connection, Simulation};

use crate::explore::{Case, Check, Failure, Random, Report, explore, tracer};
use crate::known_failures::KnownFailures;
use complexity::Complexity;
use fixture::{Fixture, Measurement, Reuse};
use probe::Probe;

/// How many times larger the large size is.
const FACTOR: usize = 100;
/// A cost fails if it grows this many times more than its complexity predicts. A logarithm doubles
/// between the two sizes.
const EXCESS_MAX: f64 = 6.0;
/// A known failure counts as fixed only below this. The gap keeps the list the same on other CPUs
/// and C libraries.
const KNOWN_EXCESS_MAX: f64 = 3.0;

/// What is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Meter {
    Instructions,
    /// Bytes in the write-ahead log of a standalone node.
    Logged,
    /// Bytes on the links of three nodes, without their idle traffic.
    Replicated,
    /// The same with several groups.
    Groups,
}

/// What becomes larger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Dimension {
    /// The strings and collections that the command works on.
    Value,
    /// Its destination, the larger operand of an intersection, the other consumers and groups of its
    /// stream, or the other subscribers of its channel.
    Neighbours,
    /// One element of its collections, which it does not name.
    LongElement,
    /// The other keys, clients and channels of the node.
    Node,
    /// The same, while the command's own database has only a few keys.
    OtherDatabases,
}

impl Meter {
    /// Added to both costs, so that a step from nothing to a little is not growth.
    fn floor(self) -> u64 {
        if self == Self::Instructions { 2000 } else { 256 }
    }

    /// The kind of failure in `known_failures.txt`.
    fn kind(self, dimension: Dimension) -> String {
        let cost = match self {
            Self::Instructions => "instructions",
            Self::Logged => "logged bytes",
            Self::Replicated | Self::Groups => "replicated bytes",
        };
        let cause = match dimension {
            Dimension::Value => "the value",
            Dimension::Neighbours => "the neighbours",
            Dimension::LongElement => "an element that is not named",
            Dimension::Node => "the rest of the node",
            Dimension::OtherDatabases => "the other databases",
        };
        format!("{cost} grow with {cause}")
    }
}

/// The measurements of a probe at the two sizes.
struct Comparison {
    small: Measurement,
    large: Measurement,
    growth: f64,
    /// The growth that the command's complexity predicts.
    predicted: f64,
}

/// The check of one meter. A case holds the probes of one row of the table.
struct Cost {
    meter: Meter,
    rows: Vec<RespCommand>,
    known: KnownFailures,
    /// The cost of `PING`, which is about the least that a command can have.
    least: u64,
    /// Cases share them, because filling a key costs far more than a probe.
    fixtures: RefCell<BTreeMap<Option<usize>, Fixture>>,
}

/// The rows that are commands. A parent has only subcommands.
fn rows() -> Vec<RespCommand> {
    RespCommand::ALL.iter().copied().filter(|row| row.subcommands().next().is_none()).collect()
}

fn ratio(small: u64, large: u64, floor: u64) -> f64 {
    (large + floor) as f64 / (small + floor) as f64
}

impl Cost {
    /// Runs the check. The cost of `linear_command` must be seen to grow, which tests the meter.
    fn check(meter: Meter, linear_command: &str) {
        let known = KnownFailures::of(&format!("cost: {meter:?}"));
        let mut check = Self { meter, rows: rows(), known, least: 0, fixtures: RefCell::default() };
        let ping = &Probe::draw_all(RespCommand::Ping, &mut Random::seed_from_u64(0))[0];
        let costs = (0..3).map(|_| check.measure(ping, 1, Reuse::Nothing).cost);
        check.least = costs.min().expect("there are three");
        let report = explore(&check);
        report.assert_covers(check.rows.iter().map(|row| row.spec().command.name));
        report.assert_covers([format!("{linear_command} grows")]);
    }

    fn measure(&self, probe: &Probe, scale: usize, reuse: Reuse) -> Measurement {
        let node_scale =
            matches!(probe.dimension, Dimension::Node | Dimension::OtherDatabases).then_some(scale);
        // A panic drops the fixture.
        let kept = self.fixtures.borrow_mut().remove(&node_scale);
        let mut fixture = kept.unwrap_or_else(|| Fixture::new(self.meter, node_scale.unwrap_or(1)));
        let measurement = fixture.measure(probe, scale, reuse);
        if !probe.spoils_node() {
            self.fixtures.borrow_mut().insert(node_scale, fixture);
        }
        measurement
    }

    /// Measures the small size, and compares it with the large one.
    fn compare(&self, probe: &Probe, large: Measurement) -> Comparison {
        let small = self.measure(probe, 1, Reuse::Nothing);
        let predicted = match Complexity::of(probe, self.meter) {
            Complexity::Logarithmic => 1.0,
            Complexity::Selected => ratio(small.selected_bytes, large.selected_bytes, 16).max(1.0),
            Complexity::Linear => FACTOR as f64,
        };
        let growth = ratio(small.cost, large.cost, self.meter.floor());
        Comparison { small, large, growth, predicted }
    }

    fn try_probe(&self, probe: &Probe, report: &mut Report) {
        let (kind, subject) = (self.meter.kind(probe.dimension), probe.command.name());
        if report.failures.iter().any(|failure| failure.kind == kind) {
            return;
        }
        let failure = Failure { kind, subject: subject.into(), detail: String::new() };
        let excess_max = if self.known.contains(&failure) { KNOWN_EXCESS_MAX } else { EXCESS_MAX };
        let fails = |it: &Comparison| it.growth > it.predicted * excess_max;
        let large = self.measure(probe, FACTOR, Reuse::LargeKeys);
        report.count(subject);
        // Most costs are too low to fail, whatever the small size costs.
        if !large.is_error && ratio(self.least, large.cost, self.meter.floor()) <= excess_max {
            return;
        }
        let mut comparison = self.compare(probe, large);
        // Earlier probes or periodic work may have caused a difference.
        if fails(&comparison) || comparison.small.is_error != comparison.large.is_error {
            comparison = self.compare(probe, self.measure(probe, FACTOR, Reuse::Nothing));
        }
        let Comparison { small, large, growth, predicted } = &comparison;
        let detail = || {
            let costs = format!("from {} to {}", small.cost, large.cost);
            format!("{}: {growth:.1} times ({costs}), predicted {predicted:.1}", failure.kind)
        };
        if *growth > EXCESS_MAX {
            report.count(&format!("{subject} grows"));
        }
        if fails(&comparison) || tracer().is_some() {
            println!("{}: {probe:?}", detail());
        }
        if fails(&comparison) {
            report.fail(&failure.kind, detail());
        }
    }
}

impl Check for Cost {
    type Setup = ();
    type Step = Probe;

    fn name(&self) -> String {
        format!("cost: {:?}", self.meter)
    }

    fn case_count(&self) -> u64 {
        self.rows.len() as u64
    }

    fn generate(&self, number: u64, random: &mut Random) -> Case<(), Probe> {
        let row = self.rows[number as usize % self.rows.len()];
        let mut steps = Probe::draw_all(row, random);
        if self.meter != Meter::Instructions && steps[0].may_write() {
            steps.extend(Probe::draw_all(row, random));
        }
        if self.meter != Meter::Instructions {
            // A command passes these without logging or sending anything.
            steps.retain(|it| {
                !matches!(it.dimension, Dimension::LongElement | Dimension::OtherDatabases)
            });
        }
        // Whole large values are slow under callgrind, so only long runs look for quadratic work.
        if self.meter == Meter::Instructions && ringlane_seeded::cases(true, false) {
            steps.retain(|probe| {
                !matches!(probe.dimension, Dimension::Value | Dimension::LongElement)
                    || Complexity::of(probe, self.meter) != Complexity::Linear
            });
        }
        Case { setup: (), steps }
    }

    fn run(&self, (): &(), steps: &[Probe], report: &mut Report) {
        for probe in steps {
            report.subject = probe.command.name().into();
            self.try_probe(probe, report);
        }
    }
}

#[test]
#[ignore = "takes long: .ci/run slow"]
fn instructions() {
    if callgrind::is_running() {
        return Cost::check(Meter::Instructions, "KEYS");
    }
    require!(has_tool("valgrind"), "valgrind");
    callgrind::run_test("cost::instructions");
}

#[test]
fn logged_bytes() {
    Cost::check(Meter::Logged, "SUNIONSTORE");
}

#[test]
#[ignore = "takes long: .ci/run slow"]
fn replicated_bytes() {
    Cost::check(Meter::Replicated, "SUNIONSTORE");
}

#[test]
fn replicated_bytes_of_several_groups() {
    Cost::check(Meter::Groups, "SUNIONSTORE");
}

/// Waits until each of the clients has got `count` replies, none of which may be an error.
fn await_replies(simulation: &mut Simulation, clients: &mut [Connection], count: usize) {
    let mut missing = clients.len() * count;
    for _ in 0..100_000 {
        let due = clients.iter().filter_map(|client| client.readable_at(simulation)).min();
        simulation.step(due);
        for client in clients.iter_mut() {
            let replies = client.receive(simulation).expect("the connection stays open");
            assert_eq!(replies.iter().find_map(crate::commands::error_of), None);
            missing -= replies.len();
        }
        if missing == 0 {
            return;
        }
    }
    panic!("{missing} commands have no reply");
}
