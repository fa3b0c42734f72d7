//! Runs a large cluster through the usual events, and prints what each has cost.

use std::time::{Duration, Instant};

use ringlane_protocol::resp::RedisReply::Number;
use ringlane_simulation::{Fault, Simulation};

use super::cases::{KEYS, for_all};
use super::cluster::{Cluster, SECOND};
use crate::commands::error_of;

fn setting(name: &str, default: usize) -> usize {
    std::env::var(name).map_or(default, |text| text.parse().expect(name))
}

struct Run {
    cluster: Cluster,
    /// Each counter's last value, and the increments since then whose outcome is unknown.
    counters: [(i64, i64); KEYS],
}

impl Run {
    /// Increments all counters from the `event` on, until the cluster is steady. Returns the number of errors.
    fn observe(&mut self, name: &str, event: impl FnOnce(&mut Simulation)) -> usize {
        let Self { cluster, counters } = self;
        let (epoch, bytes, begun) =
            (cluster.simulation.epoch(), cluster.simulation.link_bytes(), Instant::now());
        let start = cluster.simulation.net.now();
        let (mut errors, mut pause, mut steady_since) = (0, Duration::ZERO, start);
        event(&mut cluster.simulation);
        while cluster.simulation.net.now() < steady_since + SECOND {
            let (sent, before) = (cluster.simulation.net.now(), cluster.simulation.epoch());
            assert!(sent < start + 60 * SECOND, "{name}: the groups keep changing");
            for (reply, (value, unknown)) in
                cluster.try_all(0, for_all("INCR #")).unwrap().iter().zip(&mut *counters)
            {
                if let Number(next) = *reply {
                    assert!(
                        (0..=*unknown).contains(&(next - *value - 1)),
                        "{name}: {next} after {value}"
                    );
                    (*value, *unknown) = (next, 0);
                } else {
                    *unknown += i64::from(error_of(reply).unwrap().contains("outcome unknown"));
                    errors += 1;
                }
            }
            pause = pause.max(cluster.simulation.net.now() - sent);
            cluster.simulation.pass(SECOND / 20);
            if cluster.simulation.epoch() != before || !cluster.simulation.is_healthy() {
                steady_since = cluster.simulation.net.now();
            }
        }
        println!(
            "{name}: {:.1?}, {} decisions, longest pause {pause:.0?}, {errors} errors, {} KiB on links, {} groups; simulated in {:.1?}",
            steady_since - start,
            cluster.simulation.epoch() - epoch,
            cluster.simulation.link_bytes().saturating_sub(bytes) >> 10,
            cluster.each(|it| it.groups)[0],
            begun.elapsed()
        );
        errors
    }
}

#[test]
fn a_large_cluster_keeps_all_writes_and_fails_none_in_planned_changes() {
    let mut shape = Cluster::shape(setting("RINGLANE_SIM_NODES", 8), 1);
    let config = shape.config.cluster.as_mut().unwrap();
    config.points_per_weight = setting("RINGLANE_SIM_VNODES", 8) as _;
    config.join.truncate(3);

    let mut run =
        Run { cluster: Cluster::form(ringlane_seeded::seed(), shape), counters: [(0, 0); KEYS] };
    let errors = [
        run.observe("nothing", |_| ()),
        run.observe("join", |it| _ = it.grow()),
        run.observe("restart", |it| assert!(it.inject(Fault::Restart, 1, SECOND))),
        run.observe("leave", |it| assert!(it.leave(3))),
    ];
    run.observe("crash", |it| assert!(it.inject(Fault::Crash, 2, 2 * SECOND)));
    assert_eq!(errors, [0; 4]);
}
