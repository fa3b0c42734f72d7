//! Tests that a server under attack from clients and outsiders serves a bystander in time, and
//! afterwards has the same memory, descriptors, connections and data as before.
//!
//! Each attack runs once, in about two seconds. `RINGLANE_ATTACK_SECONDS=3600` repeats all attacks
//! in random order for an hour, on servers that live as long. `RINGLANE_SEED` selects the order,
//! `RINGLANE_ATTACK` runs only the attacks with these words in their name, and `RINGLANE_BINARY`
//! names another server.
//!
//! The bystander's latency is printed, but is checked only with `RINGLANE_ATTACK_P99_MILLIS=5`.
//! That check needs a release build and an idle machine, because on a busy machine the latency
//! mostly measures the machine. With `RINGLANE_FIGURES=shown`, which is meant for sanitizer builds,
//! memory is not checked either.

mod channels;
mod cluster_ports;
mod collections;
mod floods;
mod limits;
mod resets;
mod scene;
mod stalls;
mod traffic;
mod transactions;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use ringlane_harness::{Noise, cpu};

use scene::{Attack, Scene};

fn stat(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} is a number, not {text}")))
}

/// The limit on the bystander's p99 latency, if one is set. The attacks then run one at a time.
fn p99_max() -> Option<Duration> {
    stat("RINGLANE_ATTACK_P99_MILLIS").map(Duration::from_millis)
}

/// Whether this attack is asked for.
fn is_wanted(attack: &&Attack) -> bool {
    std::env::var("RINGLANE_ATTACK").map_or(true, |words| attack.name.contains(&words))
}

/// Servers that live from attack to attack, and what has gone wrong.
#[derive(Default)]
struct Campaign {
    scenes: Vec<Scene>,
    failures: Vec<String>,
}

impl Campaign {
    fn run(&mut self, attack: &Attack, noise: &mut Noise) {
        let found = self.scenes.iter().position(|scene| scene.setup == attack.setup);
        let scene = found.map(|at| self.scenes.swap_remove(at));
        let mut scene = scene.unwrap_or_else(|| Scene::start(attack.setup));
        let suffered = catch_unwind(AssertUnwindSafe(|| scene.suffer(attack, noise)));
        match suffered {
            Ok(stats) => {
                println!("{:<40} {stats}", attack.name);
                self.scenes.push(scene);
            }
            // Whatever is left of it, the next attack gets a fresh one.
            Err(panic) => {
                let text = panic.downcast_ref::<String>().cloned();
                let text = text.or(panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
                let failure = format!("{}: {}", attack.name, text.unwrap_or_default());
                println!("FAILED {failure}");
                self.failures.push(failure);
            }
        }
    }

    /// Ends the servers, in good order.
    fn end(mut self) {
        for scene in self.scenes.drain(..) {
            scene.end();
        }
        let failures = &self.failures;
        assert!(failures.is_empty(), "{} failed:\n{}", failures.len(), failures.join("\n"));
    }
}

fn once(attacks: &[Attack]) {
    let _cpu = p99_max().map(|_| cpu::exclusive());
    let mut noise = Noise::new(ringlane_seeded::seed());
    let mut campaign = Campaign::default();
    attacks.iter().filter(is_wanted).for_each(|attack| campaign.run(attack, &mut noise));
    campaign.end();
}

#[test]
#[ignore = "takes long: .ci/run attacks"]
fn stalled_clients() {
    once(&stalls::ATTACKS);
}

#[test]
fn resets_and_half_closes() {
    once(&resets::ATTACKS);
}

#[test]
#[ignore = "takes long: .ci/run attacks"]
fn floods_of_requests() {
    once(&floods::ATTACKS);
}

#[test]
#[ignore = "full tier: about a minute of CPU time"]
fn floods_of_the_longest_lines() {
    once(&floods::SLOW_ATTACKS);
}

#[test]
fn limits_of_the_process() {
    once(&limits::ATTACKS);
}

#[test]
#[ignore = "takes long: .ci/run attacks"]
fn subscribers() {
    once(&channels::ATTACKS);
}

#[test]
fn collections() {
    once(&collections::ATTACKS);
}

#[test]
fn transactions() {
    once(&transactions::ATTACKS);
}

#[test]
fn outsiders_at_the_cluster_ports() {
    once(&cluster_ports::ATTACKS);
}

#[test]
#[ignore = "full tier: repeats all attacks for RINGLANE_ATTACK_SECONDS"]
fn all_of_them_for_as_long_as_asked() {
    let seconds = stat("RINGLANE_ATTACK_SECONDS").unwrap_or(60);
    let _cpu = p99_max().map(|_| cpu::exclusive());
    let mut noise = Noise::new(ringlane_seeded::seed());
    let lists: [&[Attack]; 9] = [
        &stalls::ATTACKS,
        &resets::ATTACKS,
        &floods::ATTACKS,
        &floods::SLOW_ATTACKS,
        &limits::ATTACKS,
        &channels::ATTACKS,
        &collections::ATTACKS,
        &transactions::ATTACKS,
        &cluster_ports::ATTACKS,
    ];
    let attacks: Vec<&Attack> = lists.into_iter().flatten().filter(is_wanted).collect();
    let mut campaign = Campaign::default();
    let begun = Instant::now();
    while begun.elapsed() < Duration::from_secs(seconds) {
        let attack = attacks[noise.below(attacks.len() as u64) as usize];
        campaign.run(attack, &mut noise);
    }
    campaign.end();
}
