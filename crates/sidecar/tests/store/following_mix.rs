//! Mixes writes with migrations, promotions and lost connections. No statement of the application
//! may fail, and no read may be staler than `max-lag`, even without the audit's help.
//!
//! Each kind of event happens once, in the order of the seed. `RINGLANE_CHECK_SECONDS` repeats that
//! for so long.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::{Duration, Instant};

use ringlane_harness::postgresql::Postgresql;
use ringlane_harness::{Noise, require, wait_for};
use ringlane_seeded::{cases, seed, setting};

use crate::followed::{Followed, MISS, Program, STALE, failover_url, sections, switch_over};
use crate::setup::{File, redis};

const SETTINGS: &str = "max-lag = '2s'\n";
/// The same, with a margin for the clocks.
const LAG_MAX: Duration = Duration::from_millis(2100);
const TABLES: [&str; 2] = ["plain", "parted"];
/// The rows from 100 on belong to the writer in the background.
const SCHEMA: &str = "
    CREATE TABLE plain (id int PRIMARY KEY, n int);
    CREATE TABLE parted (LIKE plain INCLUDING ALL) PARTITION BY RANGE (id);
    CREATE TABLE low PARTITION OF parted FOR VALUES FROM (0) TO (10);
    CREATE TABLE busy PARTITION OF parted FOR VALUES FROM (100) TO (200);
    INSERT INTO plain VALUES (1, 0), (2, 0), (100, 0); INSERT INTO parted TABLE plain";
/// The ids that are read. The last lies in the partition `high`, while that exists.
const IDS: [u32; 4] = [1, 2, 3, 11];

#[derive(Clone, Copy, Debug)]
enum Event {
    Column,
    Partition,
    Identity,
    Publication,
    Disconnection,
    Silence,
    Promotion,
}

struct World {
    setup: Followed,
    standby: Option<Postgresql>,
    /// Runs on, read-only.
    former: Option<Postgresql>,
    application: Program,
    has_partition: bool,
    noise: Noise,
    history: Vec<String>,
}

impl World {
    #[track_caller]
    fn execute(&mut self, sql: &str) {
        self.history.push(sql.into());
        if let Err(error) = self.application.execute(sql) {
            self.fail(&format!("{error:?}"));
        }
    }

    #[track_caller]
    fn fail(&self, reason: &str) -> ! {
        let recent = &self.history[self.history.len().saturating_sub(20)..];
        panic!("{reason}\nafter {recent:#?}\n{}", self.setup.sidecar.log());
    }

    fn choose<'t>(&mut self, texts: &[&'t str]) -> &'t str {
        texts[self.noise.below(texts.len() as u64) as usize]
    }

    /// Lets an event happen while another connection keeps writing to both tables.
    fn disturb(&mut self, event: Event) {
        self.history.push(format!("{event:?}"));
        if matches!(event, Event::Promotion) {
            return self.promote();
        }
        let writer = Program::connect(&self.setup.url()).unwrap();
        let is_over = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                // The count ends this thread if the event fails.
                for table in TABLES.iter().cycle().take(2000).take_while(|_| !is_over.load(SeqCst))
                {
                    let update = format!("UPDATE {table} SET n = n + 1 WHERE id = 100");
                    writer.execute(&format!("{update}; SELECT pg_sleep(0.005); {update}")).unwrap();
                }
            });
            self.happen(event);
            self.compare();
            is_over.store(true, SeqCst);
        });
    }

    fn happen(&mut self, event: Event) {
        let table = self.choose(&TABLES);
        match event {
            Event::Column => {
                let number = self.noise.below(1000);
                self.execute(&format!("ALTER TABLE {table} DROP IF EXISTS more"));
                let value = format!("GENERATED ALWAYS AS (n + {number}) STORED");
                let value = self.choose(&[&value, &format!("DEFAULT {number}")]).to_owned();
                self.execute(&format!("ALTER TABLE {table} ADD more int {value}"));
            }
            Event::Partition if std::mem::take(&mut self.has_partition) => {
                self.execute("ALTER TABLE parted DETACH PARTITION high; DROP TABLE high");
            }
            Event::Partition => {
                self.execute("CREATE TABLE high (LIKE parted INCLUDING ALL)");
                self.execute("INSERT INTO high VALUES (11, 0)");
                self.execute(
                    "ALTER TABLE parted ATTACH PARTITION high FOR VALUES FROM (10) TO (20)",
                );
                self.has_partition = true;
            }
            Event::Identity => {
                let table = self.choose(&["plain", "low", "busy"]);
                let identity = self.choose(&["FULL", "DEFAULT"]);
                self.execute(&format!("ALTER TABLE {table} REPLICA IDENTITY {identity}"));
            }
            Event::Publication => {
                self.execute(&format!("ALTER PUBLICATION ringlane DROP TABLE {table}"));
                self.write();
            }
            Event::Disconnection => {
                let kind = self.choose(&["walsender", "client backend"]);
                self.execute(&format!(
                    "SELECT pg_terminate_backend(pid) FROM pg_stat_activity
                     WHERE application_name = 'ringlane-store' AND backend_type = '{kind}'"
                ));
                self.write();
            }
            Event::Silence => {
                self.setup.sidecar.signal("STOP");
                self.write();
                std::thread::sleep(Duration::from_millis(self.noise.below(cases(500, 3000))));
                self.setup.sidecar.signal("CONT");
            }
            Event::Promotion => unreachable!("no writer runs during it"),
        }
    }

    fn promote(&mut self) {
        let standby = self.standby.take().expect("there is one promotion in each round");
        switch_over(&self.setup, &standby);
        self.application = Program::connect(&standby.url()).unwrap();
        self.former = Some(std::mem::replace(&mut self.setup.database, standby));
        self.write();
        self.compare();
    }

    /// Gives the primary a new standby, and the sidecar a URL with both.
    fn renew_standby(&mut self) {
        self.former = None;
        let standby = self.standby.insert(self.setup.start_standby());
        let url = failover_url(&[self.setup.query("SHOW port"), standby.query("SHOW port")]);
        let url = url.replace("read-write", self.choose(&["read-write", "primary", "any"]));
        let rest = SETTINGS.to_owned() + &sections(&TABLES);
        self.setup.file = File::new("mix", self.setup.node.address(), &url, &rest);
        self.setup.sidecar = self.setup.file.serve(&[]);
        self.wait_until_followed();
    }

    /// Changes rows in each table and partition.
    fn write(&mut self) {
        for table in TABLES {
            let change = self.choose(&[
                "INSERT INTO ? VALUES (3, 0) ON CONFLICT DO NOTHING",
                "DELETE FROM ? WHERE id IN (2, 3)",
                "DELETE FROM ? WHERE id = 2; UPDATE ? SET id = 2 WHERE id = 3",
            ]);
            let sql = format!("{change}; UPDATE ? SET n = n + 1 WHERE id IN (1, 11)");
            self.execute(&sql.replace('?', table));
        }
    }

    /// Reads all rows until they are current. A read may fail meanwhile.
    fn compare(&self) {
        let changed_at = Instant::now();
        let mut client = self.setup.node.connect();
        for table in TABLES {
            let sql = format!("SELECT id::text, to_json(t)::text FROM {table} AS t");
            let rows = BTreeMap::from_iter(self.application.pairs(&sql));
            for id in IDS {
                let key = format!("{table}:{id}");
                let expected = rows.get(&id.to_string()).map_or(MISS, String::as_str);
                wait_for(&key, || {
                    let is_due = changed_at.elapsed() > LAG_MAX;
                    let found = redis(&mut client, &[b"GET", key.as_bytes()]);
                    let found = String::from_utf8(found).unwrap();
                    if is_due && found != expected && !found.starts_with('-') {
                        self.fail(&format!("{key} is still {found}, not {expected}"));
                    }
                    found == expected
                });
            }
        }
        if self.setup.sidecar.log().contains(STALE) {
            self.fail("the audit had to step in");
        }
    }

    /// Keeps writing until all changes arrive without a drop, which would hide a lost invalidation.
    fn wait_until_followed(&mut self) {
        wait_for("changes without a drop", || {
            let drops = self.setup.metric("drops_total");
            self.compare();
            self.write();
            self.compare();
            self.setup.metric("drops_total") == drops
        });
    }
}

#[test]
fn no_statement_fails_and_no_read_is_too_stale() {
    use Event::*;
    let primary = require!(Postgresql::start_logical(), "PostgreSQL");
    primary.query(SCHEMA);
    let standby = primary.start_standby();
    let url = failover_url(&[primary.query("SHOW port"), standby.query("SHOW port")]);
    let mut world = World {
        application: Program::connect(&primary.url()).unwrap(),
        setup: Followed::on(primary, &url, "mix", SETTINGS, &TABLES),
        standby: Some(standby),
        former: None,
        has_partition: false,
        noise: Noise::new(seed()),
        history: Vec::new(),
    };
    let end = Instant::now() + Duration::from_secs(setting("RINGLANE_CHECK_SECONDS").unwrap_or(0));
    world.wait_until_followed();
    loop {
        let mut events =
            [Column, Partition, Identity, Publication, Disconnection, Silence, Promotion];
        events.sort_by_cached_key(|_| world.noise.next());
        for event in events {
            world.disturb(event);
            world.wait_until_followed();
        }
        if Instant::now() >= end {
            break;
        }
        world.history.clear();
        world.renew_standby();
    }
}
