//! Runs the seeded cases of one check, and compares their failures with the known ones.

use std::collections::BTreeMap;
use std::fmt::{Debug, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use rand::SeedableRng;
use ringlane_seeded::setting;

use crate::known_failures::KnownFailures;
use crate::shrink::shrink;

/// The generator from which a case draws all of its choices.
pub type Random = rand::rngs::Xoshiro256PlusPlus;

/// A run goes on for up to this many times its cases while a known failure has not appeared, so
/// that a change of timing is not mistaken for a fix.
const PERSISTENCE: u64 = 4;
/// The limits for shrinking one failure, and the number of failures that are shrunk.
const SHRINK_TRIES: usize = 300;
const SHRINK_TIME: Duration = Duration::from_secs(15);
const SHRUNK_MAX: usize = 3;
/// The steps of a case that are printed.
const SHOWN_STEPS_MAX: usize = 40;

/// A breach of a check's property.
#[derive(Clone, Debug)]
pub struct Failure {
    /// What is wrong, in the words of `known_failures.txt`.
    pub kind: String,
    /// One word for where it happened, usually a command's name.
    pub subject: String,
    /// The evidence.
    pub detail: String,
}

/// What cases have found and exercised.
#[derive(Debug, Default)]
pub struct Report {
    /// The subject of the failures that follow, including a panic.
    pub subject: String,
    pub failures: Vec<Failure>,
    pub counts: BTreeMap<String, u64>,
}

impl Report {
    pub fn fail(&mut self, kind: &str, detail: impl Into<String>) {
        let (kind, subject) = (kind.into(), self.subject.clone());
        self.failures.push(Failure { kind, subject, detail: detail.into() });
    }

    /// Records that something was exercised.
    pub fn count(&mut self, what: &str) {
        *self.counts.entry(what.into()).or_default() += 1;
    }

    /// Fails the test unless the cases have exercised each of `expected`.
    #[track_caller]
    pub fn assert_covers(&self, expected: impl IntoIterator<Item = impl AsRef<str>>) {
        let expected = expected.into_iter().map(|it| it.as_ref().to_owned());
        let missing = Vec::from_iter(expected.filter(|it| !self.counts.contains_key(it)));
        assert!(missing.is_empty() || only_case().is_some(), "never exercised: {missing:?}");
    }
}

/// A generated test: a set-up, and steps of which any may be left out.
pub struct Case<Setup, Step> {
    pub setup: Setup,
    pub steps: Vec<Step>,
}

/// A property, with the generator of its cases.
pub trait Check {
    type Setup: Debug;
    type Step: Clone + Debug;

    /// The heading in `known_failures.txt`.
    fn name(&self) -> String;

    /// The number of cases of a default run.
    fn case_count(&self) -> u64;

    /// Whether the same case always has the same result. A check on real processes may miss a known
    /// failure, unless its cases provoke that failure every time.
    fn is_repeatable(&self) -> bool {
        true
    }

    /// Case `number` of a run.
    fn generate(&self, number: u64, random: &mut Random) -> Case<Self::Setup, Self::Step>;

    fn run(&self, setup: &Self::Setup, steps: &[Self::Step], report: &mut Report);
}

/// The first failure of a kind and subject, and how often it occurred.
struct Finding {
    failure: Failure,
    case: u64,
    count: u64,
}

/// Runs a check. Returns what it exercised.
///
/// # Panics
/// On a failure that is not known, and if a known one does not occur with the default seed.
pub fn explore(check: &impl Check) -> Report {
    let (seed, known) = (ringlane_seeded::seed(), KnownFailures::of(&check.name()));
    let generate = |number: u64| {
        check.generate(number, &mut Random::seed_from_u64(seed.rotate_left(32) ^ number))
    };
    let is_complete = ringlane_seeded::cases(check.is_repeatable(), false) && only_case().is_none();
    let time = setting("RINGLANE_CHECK_SECONDS").map(Duration::from_secs);
    let case_count = setting("RINGLANE_CHECK_CASES").unwrap_or_else(|| check.case_count());
    let is_long = time.is_some() || case_count > check.case_count();
    let begun = Instant::now();
    let (mut total, mut findings) = (Report::default(), BTreeMap::new());
    let missing = |findings: &BTreeMap<_, Finding>| match is_complete {
        true => known.not_among(findings.values().map(|it| &it.failure)),
        false => Vec::new(),
    };
    for number in only_case().map_or(0..u64::MAX, |number| number..number + 1) {
        let goes_on = only_case().is_some()
            || number < case_count
            || time.is_some_and(|time| begun.elapsed() < time)
            || number < PERSISTENCE * check.case_count() && !missing(&findings).is_empty();
        if !goes_on {
            break;
        }
        let case = generate(number);
        let Report { failures, counts, .. } = run(check, &case.setup, &case.steps);
        total.count("case");
        counts.into_iter().for_each(|(what, n)| *total.counts.entry(what).or_default() += n);
        for failure in failures {
            if is_long && !known.contains(&failure) {
                println!("case {number}: {}", failure.kind);
            }
            let key = (failure.kind.clone(), failure.subject.clone());
            findings.entry(key).or_insert(Finding { failure, case: number, count: 0 }).count += 1;
        }
    }
    println!("[{}] {} cases in {:.1?}", check.name(), total.counts["case"], begun.elapsed());
    print!("{}", summary(findings.values()));
    let unknown = Vec::from_iter(findings.values().filter(|it| !known.contains(&it.failure)));
    let mut shown = match only_case() {
        Some(_) => findings.values().collect(),
        None => unknown.clone(),
    };
    shown.dedup_by_key(|finding| &finding.failure.kind);
    for (index, finding) in shown.into_iter().enumerate() {
        let tries = if index < SHRUNK_MAX && check.is_repeatable() { SHRINK_TRIES } else { 0 };
        let tries = setting("RINGLANE_CHECK_SHRINK").map_or(tries, |tries| tries as usize);
        println!("{}", describe(check, generate(finding.case), finding, tries));
    }
    // With `--nocapture`, the first lines of several tests are mixed.
    let heading = format!("RINGLANE_SEED={seed}: not in known_failures.txt");
    assert!(unknown.is_empty(), "{heading}:\n{}", summary(unknown.into_iter()));
    let missing = missing(&findings);
    assert!(missing.is_empty(), "no longer found; remove from known_failures.txt: {missing:#?}");
    total
}

/// Runs one case. A panic is a failure like any other.
fn run<C: Check>(check: &C, setup: &C::Setup, steps: &[C::Step]) -> Report {
    let mut report = Report::default();
    if let Err(panic) = catch_unwind(AssertUnwindSafe(|| check.run(setup, steps, &mut report))) {
        let message = panic.downcast_ref::<String>().map(String::as_str);
        report.fail("a panic", message.or(panic.downcast_ref().copied()).unwrap_or_default());
    }
    report
}

/// One line for each kind, with its subjects.
fn summary<'f>(findings: impl Iterator<Item = &'f Finding>) -> String {
    let mut text = String::new();
    for kind in Vec::from_iter(findings).chunk_by(|a, b| a.failure.kind == b.failure.kind) {
        let subjects = Vec::from_iter(kind.iter().map(|it| &*it.failure.subject)).join(" ");
        let (count, first) = (kind.iter().map(|it| it.count).sum::<u64>(), &kind[0]);
        let (kind, case) = (&first.failure.kind, first.case);
        writeln!(text, "  {kind}: {subjects} ({count} times, as in case {case})").unwrap();
    }
    text
}

/// Shrinks a failing case, and prints it with its evidence.
fn describe<C: Check>(
    check: &C,
    Case { setup, steps }: Case<C::Setup, C::Step>,
    finding: &Finding,
    tries: usize,
) -> String {
    let (Failure { kind, subject, mut detail }, begun) = (finding.failure.clone(), Instant::now());
    let steps = shrink(steps, tries, |steps| {
        if begun.elapsed() > SHRINK_TIME {
            return false;
        }
        let mut failures = run(check, &setup, steps).failures.into_iter();
        let again = failures.find(|it| it.kind == kind && it.subject == subject);
        again.map(|failure| detail = failure.detail).is_some()
    });
    let mut text = format!("\n{kind}: {subject}\nRINGLANE_CHECK_CASE={} {setup:?}\n", finding.case);
    writeln!(text, "{} steps remain:", steps.len()).unwrap();
    for step in steps.iter().filter(|_| steps.len() <= SHOWN_STEPS_MAX) {
        writeln!(text, "  {:.300}", format!("{step:?}")).unwrap();
    }
    text + &detail
}

fn only_case() -> Option<u64> {
    setting("RINGLANE_CHECK_CASE")
}

/// Prints a simulation's events if `RINGLANE_SIM_TRACE` is set.
pub fn tracer() -> Option<fn(&str)> {
    setting("RINGLANE_SIM_TRACE").map(|_| (|line| println!("{line}")) as fn(&str))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Panics at step 7 of its second case.
    struct Broken;

    impl Check for Broken {
        type Setup = u64;
        type Step = u32;

        fn name(&self) -> String {
            "a check without known failures".into()
        }

        fn case_count(&self) -> u64 {
            2
        }

        fn generate(&self, number: u64, _: &mut Random) -> Case<u64, u32> {
            Case { setup: number, steps: (0..10).collect() }
        }

        fn run(&self, setup: &u64, steps: &[u32], _: &mut Report) {
            assert!(*setup != 1 || !steps.contains(&7), "step 7 is broken");
        }
    }

    #[test]
    #[should_panic(expected = "not in known_failures.txt:\n  a panic")]
    fn a_failure_that_is_not_listed_fails_the_check() {
        explore(&Broken);
    }
}
