//! Tests that clients cannot notice a node's threads: pipelines keep their order, and a blocked
//! client gets its element before any other command.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use ringlane_harness::resp::command;
use ringlane_harness::{Client, Server, THROUGH_THE_MESH, wait_for};

use crate::rollback::{TAGS, run};
use crate::scripting::{reply, start};

const THREADS: [&str; 2] = ["--consolidate", "off"];

/// Sends commands, separated by semicolons, in one piece.
fn send(client: &mut Client, commands: &str) -> usize {
    let commands = commands.split("; ").map(|it| command(&Vec::from_iter(it.split(' '))));
    let commands = Vec::from_iter(commands);
    client.send(&commands.concat());
    commands.len()
}

fn pipeline(client: &mut Client, commands: &str) -> Vec<String> {
    (0..send(client, commands)).map(|_| reply(client)).collect()
}

/// Raises one key after the other, while readers go through them in reverse. A later key must never
/// be ahead of an earlier one. `padding` lengthens a value by its number.
fn race(server: &Server, padding: fn(u32) -> usize) {
    let set_all = |number: u32| {
        let value = format!("{number}.{}", "0".repeat(padding(number)));
        TAGS.map(|key| format!("SET {key} {value}")).join("; ")
    };
    let reversed = Vec::from_iter(TAGS.into_iter().rev());
    let gets = Vec::from_iter(reversed.iter().map(|key| format!("GET {key}"))).join("; ");
    let reads = [
        gets.clone(),
        gets.replace("; ", "; SET mixed 1; "),
        format!("MGET {}", reversed.join(" ")),
        format!("MULTI; {gets}; EXEC"),
    ];
    let (mut writer, is_done) = (server.connect(), &AtomicBool::new(false));
    pipeline(&mut writer, &set_all(0));
    std::thread::scope(|scope| {
        for read in &reads {
            let mut reader = server.connect();
            scope.spawn(move || {
                while !is_done.load(Relaxed) {
                    let replies = pipeline(&mut reader, read).join(" ");
                    let numbers = replies.split(' ').filter_map(|it| it.split_once('.'));
                    let numbers = Vec::from_iter(numbers.map(|it| it.0.parse::<u32>().unwrap()));
                    assert!(
                        numbers.len() == TAGS.len() && numbers.is_sorted(),
                        "{read}: {numbers:?}"
                    );
                }
            });
        }
        (1..=1000).for_each(|number| _ = pipeline(&mut writer, &set_all(number)));
        is_done.store(true, Relaxed);
    });
}

#[test]
fn the_writes_of_a_pipeline_become_visible_in_order() {
    race(&start(&THREADS), |_| 0);
}

#[test]
fn so_do_values_that_exceed_their_reply_limit_or_arrive_in_pieces() {
    race(&start(&THREADS), |number| if number % 100 < 3 { 100_000 } else { 0 });
}

#[test]
fn a_mixed_pipeline_gets_errors_for_the_long_values_that_cannot_be_buffered() {
    let server = start(
        &[&THREADS[..], &THROUGH_THE_MESH, &["-m", "256", "--connection-memory", "8MiB"]].concat(),
    );
    let (client, value) = (&mut server.connect(), "v".repeat(1 << 20));
    TAGS.iter().for_each(|key| assert_eq!(run(client, &format!("SET {key} {value}")), "+OK"));
    let gets = TAGS.map(|key| format!("GET {key}")).join("; ");
    let short = gets.replace("; ", "x; SET written 1; ") + "x";
    let long = [&gets[..]; 4].join("; ");
    let mut clients = Vec::from_iter((0..6).map(|_| server.connect()));
    // A client that comes when memory is already scarce gets reply limits, and so no error.
    wait_for("a value to be refused", || {
        clients.iter_mut().for_each(|client| (0..50).for_each(|_| _ = pipeline(client, &short)));
        clients.iter_mut().for_each(|client| _ = send(client, &long));
        // All read at once: while memory is scarce, a client that pauses for a second is closed.
        let errors = std::thread::scope(|scope| {
            let readers = clients.iter_mut().map(|it| scope.spawn(|| [(); 24].map(|()| reply(it))));
            let replies = Vec::from_iter(readers).into_iter().flat_map(|it| it.join().unwrap());
            Vec::from_iter(replies.filter(|it| *it != value))
        });
        assert!(errors.iter().all(|it| it.starts_with("-OOM connection memory")));
        !errors.is_empty()
    });
    assert!(pipeline(client, &long).iter().all(|it| *it == value), "reads alone can wait");
}

#[test]
fn no_command_comes_between_a_push_and_the_client_that_waits_for_it() {
    let waits = [
        ("BLPOP KEY 0", "RPUSH KEY job", "LPOP KEY", "$-1"),
        ("BLPOP KEY 0", "RPUSH KEY job", "LLEN KEY", ":0"),
        ("BLPOP KEY 0", "RPUSH KEY job", "RPOPLPUSH KEY other", "$-1"),
        ("BLPOP KEY 0", "RPUSH KEY job", "MULTI; LPOP KEY; EXEC", "$-1"),
        (
            "BLPOP KEY 0",
            "MULTI; RPUSH KEY job; EXEC",
            "EVAL return(redis.call('LPOP',KEYS[1])) 1 KEY",
            "$-1",
        ),
        (
            "BLPOP KEY 0",
            "RPUSH KEY job",
            "MULTI; EVAL return(redis.call('LPOP',KEYS[1])) 1 KEY; EXEC",
            "$-1",
        ),
        ("BLMOVE KEY taken LEFT LEFT 0", "RPUSH KEY job", "LPOP KEY", "$-1"),
        ("BLMOVE KEY taken LEFT LEFT 0", "RPUSH KEY job", "BLMOVE KEY other LEFT LEFT 0.01", "*-1"),
        ("BZPOPMIN KEY 0", "ZADD KEY 1 job", "ZPOPMIN KEY", ""),
        ("BZPOPMIN KEY 0", "ZADD KEY 1 job", "ZREM KEY job", ":0"),
        ("BZPOPMIN KEY 0", "ZADD KEY 1 job", "MULTI; ZREM KEY job; EXEC", ":0"),
        ("BLPOP KEY 0", "RPUSH KEY job", "DEL KEY", ":0"),
        ("BLPOP KEY 0", "RPUSH KEY job", "DEL missing KEY", ":0"),
        ("BLPOP KEY 0", "RPUSH KEY job", "EXISTS KEY", ":0"),
        ("BLPOP KEY 0", "RPUSH KEY job", "TYPE KEY", "+none"),
        ("BLMOVE KEY taken LEFT LEFT 0", "RPUSH KEY job", "EXPIRE KEY 0", ":0"),
        ("BLPOP KEY 0", "RPUSH KEY job", "SET KEY text; DEL KEY", ":1"),
        ("BLPOP KEY 0", "RPUSH KEY job", "MSET KEY text; DEL KEY", ":1"),
        ("BLPOP KEY 0", "RPUSH KEY job", "LPUSH KEY later; LPOP KEY", "later"),
        ("BLPOP KEY 0", "FLUSHALL; RPUSH KEY job", "DBSIZE", ":0"),
        ("BLPOP KEY 0", "RPUSH KEY job", "FLUSHALL", "+OK"),
        ("BLMOVE KEY doing LEFT LEFT 0", "RPUSH KEY job", "LREM doing 0 job", ":1"),
        ("BLMOVE KEY doing LEFT LEFT 0", "MULTI; RPUSH KEY job; EXEC", "LPOP doing", "job"),
        (
            "BLMOVE KEY doing LEFT LEFT 0",
            "RPUSH due job; LMOVE due KEY LEFT LEFT",
            "LPOP doing",
            "job",
        ),
        (
            "BLMOVE KEY doing LEFT LEFT 0",
            "EVAL redis.call('RPUSH',KEYS[1],'job') 1 KEY",
            "LPOP doing",
            "job",
        ),
    ];
    for flags in [&["-t", "1"][..], &["--cpus", "0,0"], &["--cpus", "0,0", "--consolidate", "on"]] {
        let server = Server::start(flags);
        let (waiter, pusher) = (&mut server.connect(), &mut server.connect());
        for (key, (wait, push, steal, nothing)) in
            TAGS.iter().flat_map(|key| waits.map(|it| (key, it)))
        {
            send(waiter, &wait.replace("KEY", key));
            server.wait_for("the client to block", |server| {
                server.connect().info("clients").contains("total_blocking_keys:1")
            });
            let replies = pipeline(
                pusher,
                &format!("{push}; {steal}")
                    .replace("KEY ", &format!("{key} "))
                    .replace(" KEY", &format!(" {key}")),
            );
            assert_eq!(replies.last().unwrap(), nothing, "{steal} after {wait} on {key}");
            assert!(reply(waiter).contains("job"));
            server.wait_for("the client to leave its queue", |server| {
                server.connect().info("clients").contains("total_blocking_keys:0")
            });
        }
    }
}

#[test]
fn no_command_takes_a_stream_entry_from_the_client_that_waits_for_it() {
    const READ: &str = "XREAD BLOCK 0 STREAMS KEY $";
    const CONSUME: &str = "XREADGROUP GROUP group waiter BLOCK 0 STREAMS KEY >";
    let steals = [
        "XREADGROUP GROUP group thief STREAMS KEY >",
        "XDEL KEY 1-1",
        "XTRIM KEY MAXLEN 0",
        "XADD KEY MAXLEN 1 2-1 field later",
        "XGROUP SETID KEY group $",
        "MULTI; XDEL KEY 1-1; EXEC",
        "EXPIRE KEY 0",
        "DEL KEY",
    ];
    for flags in [&["-t", "1"][..], &["--cpus", "0,0"]] {
        let server = Server::start(flags);
        let (waiter, writer) = (&mut server.connect(), &mut server.connect());
        let await_blocked_keys = |count: usize| {
            server.wait_for("the client to enter or leave its queue", |server| {
                server.connect().info("clients").contains(&format!("total_blocking_keys:{count}"))
            });
        };
        for (key, steal) in TAGS.iter().flat_map(|key| steals.map(|steal| (key, steal))) {
            for wait in [READ, CONSUME] {
                let of_key = |commands: &str| commands.replace("KEY", key);
                pipeline(writer, &of_key("DEL KEY; XGROUP CREATE KEY group $ MKSTREAM"));
                send(waiter, &of_key(wait));
                await_blocked_keys(1);
                pipeline(writer, &of_key(&format!("XADD KEY 1-1 field job; {steal}")));
                assert!(reply(waiter).contains("job"), "{steal} after {wait} on {key}");
                await_blocked_keys(0);
            }
        }
    }
}

/// Runs `check` while `clients` connections repeat `commands`.
fn beside(server: &Server, clients: usize, commands: &str, check: impl FnOnce()) {
    let is_done = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        for mut client in (0..clients).map(|_| server.connect()) {
            pipeline(&mut client, commands);
            scope.spawn(move || {
                while !is_done.load(Relaxed) {
                    pipeline(&mut client, commands);
                }
            });
        }
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(check));
        is_done.store(true, Relaxed);
        outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    });
}

#[test]
fn a_blocking_pop_never_passes_over_a_key_that_was_filled_first() {
    let server = start(&THREADS);
    let (producer, consumer) = (&mut server.connect(), &mut server.connect());
    for [first, .., last] in [TAGS, [5, 1, 2, 3, 4, 0].map(|at| TAGS[at])] {
        for _ in 0..1000 {
            send(
                consumer,
                &format!("BLPOP {first} {} {last} 0", TAGS[1..TAGS.len() - 1].join(" ")),
            );
            pipeline(producer, &format!("RPUSH {first} data; RPUSH {last} stop"));
            assert_eq!(reply(consumer), format!("{first} data"));
            assert_eq!(run(consumer, &format!("BLPOP {first} {last} 0")), format!("{last} stop"));
        }
    }
}

#[test]
fn no_protocol_sees_a_part_of_a_write_of_several_keys() {
    let server = start(&THREADS);
    let set_all =
        |number: u32| format!("MSET {}", TAGS.map(|key| format!("{key} {number}")).join(" "));
    let (writer, is_done) = (&mut server.connect(), &AtomicBool::new(false));
    pipeline(writer, &set_all(0));
    std::thread::scope(|scope| {
        for _ in 0..2 {
            let (mut redis, mut memcached) = (server.connect(), server.connect());
            scope.spawn(move || {
                let mut newest = 0;
                while !is_done.load(Relaxed) {
                    let values = run(&mut redis, &format!("MGET {}", TAGS.join(" ")));
                    let values = Vec::from_iter(values.split(' '));
                    assert!(values.iter().all(|it| *it == values[0]), "{values:?}");
                    for key in TAGS {
                        let value = String::from_utf8(memcached.fetch(key).unwrap()).unwrap();
                        let number: u32 = value.parse().unwrap();
                        assert!(std::mem::replace(&mut newest, number) <= number);
                    }
                }
            });
        }
        for number in (1..4000).step_by(4) {
            pipeline(writer, &[0, 1, 2, 3].map(|more| set_all(number + more)).join("; "));
        }
        is_done.store(true, Relaxed);
    });
}

#[test]
fn a_key_that_always_has_blocked_clients_can_be_read() {
    let server = start(&THREADS);
    let client = &mut server.connect();
    assert_eq!(run(client, "RPUSH tokens t t t t t"), ":5");
    beside(&server, 20, "BLPOP tokens 0; RPUSH tokens t", || {
        for _ in 0..10 {
            assert!(run(client, "LLEN tokens")[1..].parse::<u8>().unwrap() <= 5);
        }
    });
}

#[test]
fn a_stream_that_always_wakes_a_reader_can_be_read() {
    let server = start(&[]);
    let (client, reader) = (&mut server.connect(), &mut server.connect());
    send(reader, "XREAD BLOCK 0 STREAMS events 99999999999999");
    beside(&server, 6, &["XADD events MAXLEN 9 * a 1"; 20].join("; "), || {
        for _ in 0..10 {
            assert!(run(client, "XLEN events").starts_with(':'));
        }
    });
}

#[test]
fn a_key_that_is_always_locked_serves_blocked_clients_and_long_values() {
    let server = start(&THREADS);
    let (client, value) = (&mut server.connect(), "v".repeat(300_000));
    let reads = TAGS.map(|key| format!("TYPE {key}")).join("; ");
    beside(&server, 16, &format!("MULTI; {reads}; EXEC"), || {
        for key in TAGS {
            assert_eq!(run(client, &format!("RPUSH {key} job")), ":1");
            assert_eq!(run(client, &format!("BLPOP {key} 0")), format!("{key} job"));
            assert_eq!(run(client, &format!("SET {key} {value} EX 100")), "+OK");
            assert!(run(client, &format!("GET {key}")) == value);
        }
    });
}

#[test]
fn a_script_can_be_killed_behind_many_writes() {
    let server = start(&THREADS);
    let mut script = server.connect();
    script.send(&command(&["EVAL", "while true do end", "0"]));
    let (killer, value) = (&mut server.connect(), "v".repeat(1000));
    let writes = Vec::from_iter((0..50).map(|key| format!("SET k{key} {value}"))).join("; ");
    let mut writers = Vec::from_iter((0..80).map(|_| server.connect()));
    writers.iter_mut().for_each(|writer| _ = send(writer, &writes));
    wait_for("the script to begin", || run(killer, "SCRIPT KILL") == "+OK");
    assert!(reply(&mut script).contains("killed"), "it has not met its time limit");
}

#[test]
fn a_write_that_waits_for_a_swap_goes_to_its_database() {
    let server = start(&THREADS);
    let (swapper, mut writers) = (&mut server.connect(), TAGS.map(|_| server.connect()));
    let slow = "local start = os.clock() while os.clock() < start + 0.3 do end";
    for words in
        [&["MULTI"][..], &["EVAL", slow, "0"], &["SWAPDB", "0", "1"], &["SELECT", "1"], &["DBSIZE"]]
    {
        swapper.send(&command(words));
        reply(swapper);
    }
    send(swapper, "EXEC");
    std::thread::sleep(std::time::Duration::from_millis(50));
    writers
        .iter_mut()
        .zip(TAGS)
        .for_each(|(writer, key)| _ = send(writer, &format!("SET {key} 1")));
    writers.iter_mut().for_each(|writer| assert_eq!(reply(writer), "+OK"));
    // Only the writes that came before the transaction have moved.
    let seen = reply(swapper);
    assert_eq!(seen.rsplit(' ').next().unwrap(), run(swapper, "DBSIZE"));
}

#[test]
fn a_transaction_whose_reply_has_grown_between_two_tries_gets_it() {
    let server = Server::start(&["-t", "1"]);
    let [mut script, mut reader, mut writer] = [(); 3].map(|()| server.connect());
    assert_eq!(run(&mut writer, &format!("SET s {}", "x".repeat(20_000))), "+OK");
    let slow = "local start = os.clock() while os.clock() < start + 0.3 do end";
    script.send(&command(&["EVAL", slow, "0"]));
    for (client, commands) in
        [(&mut reader, "MGET s s"), (&mut writer, "MULTI; SETRANGE s 50000 y; EXEC")]
    {
        std::thread::sleep(std::time::Duration::from_millis(50));
        send(client, commands);
    }
    assert!([40_001, 100_003].contains(&reply(&mut reader).len()));
}

#[test]
fn no_two_commands_get_the_same_time() {
    let server = start(&THREADS);
    let client = &mut server.connect();
    let script = "EVAL return(table.concat(redis.call('TIME'),'.')) 1 {a}";
    for command in ["TIME", "MULTI; TIME; EXEC", script] {
        let mut times = pipeline(client, &[command; 200].join("; "));
        times.retain(|reply| !reply.starts_with('+'));
        assert_eq!(std::collections::BTreeSet::from_iter(times).len(), 200, "{command}");
    }
}

#[test]
fn a_tracking_client_learns_of_changes_to_the_undeclared_keys_of_its_script() {
    let server = start(&THREADS);
    let (reader, writer) = (&mut server.connect(), &mut server.connect());
    pipeline(reader, "HELLO 3; CLIENT TRACKING ON");
    for script in ["return(redis.call('SCARD','hidden'))", "return(#redis.call('SUNION','hidden'))"]
    {
        let read = format!("EVAL {script} 0");
        run(reader, &read);
        assert!(reply(reader).contains("hidden"), "the first reply must not be cached");
        assert!(run(reader, &read).starts_with(':'));
        assert_eq!(run(reader, "PING"), "+PONG");
        assert_eq!(run(writer, &format!("SADD hidden {}", script.len())), ":1");
        assert!(reply(reader).contains("hidden"));
    }
}

#[test]
fn notifications_and_messages_arrive_in_the_order_of_their_commands() {
    let each = |pattern: &str| Vec::from_iter(TAGS.iter().map(|key| pattern.replace("KEY", key)));
    let (sets, events) = (each("SET KEY 1").join("; "), each("set KEY"));
    let calls = each("redis.call('SET','KEY',1)").concat();
    let (all, pairs) = (TAGS.join(" "), each("KEY 1").join(" "));
    let replaced = [each("del KEY"), events.clone()].concat();
    let renames = TAGS.windows(2).map(|keys| format!("RENAME {} {}", keys[0], keys[1]));
    let renames = Vec::from_iter(renames).join("; ");
    let renamed =
        Vec::from_iter(TAGS.windows(2).flat_map(|keys| {
            [format!("rename_from {}", keys[0]), format!("rename_to {}", keys[1])]
        }));
    let (first, fields) = (TAGS[0], Vec::from_iter((0..2000).map(|it| it.to_string())).join(" "));
    let cases = [
        (format!("{sets}; PUBLISH end all"), events.clone()),
        (format!("MULTI; {sets}; PUBLISH end all; EXEC"), events.clone()),
        (format!("MSET {}; PUBLISH end all", each("KEY 1").join(" ")), events.clone()),
        (format!("DEL {all}; MULTI; MSETNX {pairs}; PUBLISH end all; EXEC"), replaced),
        (format!("EVAL {calls}redis.call('PUBLISH','end','all') 0"), events),
        (format!("{renames}; PUBLISH end all"), renamed.clone()),
        (format!("SADD {first} 1; {renames}; PUBLISH end all"), renamed.clone()),
        (format!("HSET {first} {fields}; {renames}; PUBLISH end all"), renamed),
        (format!("DEL {}; PUBLISH end all", TAGS[5]), vec![format!("del {}", TAGS[5])]),
    ];
    for flags in [&["-t", "1"][..], &THREADS, &["--cpus", "0,0,0", "--consolidate", "on"]] {
        let server = Server::start(&[flags, &["--notify-keyspace-events", "Eg$"]].concat());
        let mut subscribers = Vec::from_iter((0..3).map(|_| server.connect()));
        for subscriber in &mut subscribers {
            pipeline(subscriber, "PSUBSCRIBE __keyevent@0__:*; SUBSCRIBE end");
        }
        let client = &mut server.connect();
        for (commands, expected) in cases.iter().cycle().take(10 * cases.len()) {
            pipeline(client, commands);
            for subscriber in &mut subscribers {
                let event = || Some(reply(subscriber).rsplit_once("__:")?.1.to_owned());
                let events = Vec::from_iter(std::iter::from_fn(event));
                assert_eq!(&events, expected, "{commands:.100} with {flags:?}");
            }
        }
    }
}

#[test]
fn a_pipeline_takes_effect_although_its_client_closes_without_reading() {
    let server = start(&THREADS);
    let increments = TAGS.map(|key| format!("INCR {key}")).join("; ");
    let transaction = format!("MULTI; {increments}; EXEC");
    send(&mut server.connect(), &[&*transaction; 50].join("; "));
    server.wait_for("all transactions", |it| {
        run(&mut it.connect(), &format!("GET {}", TAGS[0])) == "50"
    });
}

#[test]
fn a_subscriber_gets_its_own_message_next_and_one_event_for_a_copy() {
    let server = start(&["--notify-keyspace-events", "Eg"]);
    let client = &mut server.connect();
    pipeline(client, "SET a 1 EX 100; HELLO 3; SUBSCRIBE own; PSUBSCRIBE __keyevent@0__:*");
    assert_eq!(pipeline(client, "PUBLISH own 1; PING"), [":1", "message own 1"]);
    assert_eq!(reply(client), "+PONG");
    pipeline(&mut server.connect(), "COPY a b; DEL a");
    assert!(reply(client).ends_with(":copy_to b") && reply(client).ends_with(":del a"));
}

#[test]
fn all_subscribers_get_messages_in_the_same_order() {
    const ROUNDS: usize = 200;
    let forms = [
        "PUBLISH news TEXT",
        "PUBLISH news TEXT",
        "MULTI; PUBLISH news TEXT; EXEC",
        "EVAL return(redis.call('PUBLISH','news',ARGV[1])) 1 {a} TEXT",
    ];
    for (flags, forms) in [(&THREADS[..], &forms[..2]), (&THREADS, &forms), (&[], &forms)] {
        let server = start(flags);
        let mut subscribers = [(); 4].map(|()| server.connect());
        subscribers.iter_mut().for_each(|it| _ = run(it, "SUBSCRIBE news"));
        let publishers = Vec::from_iter(forms.iter().map(|form| (form, server.connect())));
        std::thread::scope(|scope| {
            for (number, (form, mut client)) in publishers.into_iter().enumerate() {
                let command = move |round| form.replace("TEXT", &format!("{number}.{round}"));
                let commands = Vec::from_iter((0..ROUNDS).map(command));
                scope.spawn(move || {
                    commands.chunks(4).for_each(|some| _ = pipeline(&mut client, &some.join("; ")));
                });
            }
        });
        let messages = |mut client: Client| {
            Vec::from_iter((0..forms.len() * ROUNDS).map(|_| reply(&mut client)))
        };
        let [first, others @ ..] = subscribers.map(messages);
        assert!(others.iter().all(|other| *other == first), "{flags:?} {forms:?}");
    }
}

#[test]
fn a_message_does_not_overtake_a_script_that_a_pipeline_has_seen_earlier() {
    let server = Server::start(&["--cpus", "0,0,0,0", "--consolidate", "off"]);
    let [mut subscriber, mut script, mut reader, mut writer] = [(); 4].map(|()| server.connect());
    run(&mut subscriber, "SUBSCRIBE news");
    let slow = "redis.call('SET', KEYS[1], 'new') local start = os.clock() \
        while os.clock() < start + 0.2 do end return redis.call('PUBLISH', 'news', 'script')";
    let mut overtaken = 0;
    for other in TAGS {
        pipeline(&mut writer, &format!("DEL first {other}"));
        script.send(&command(&["EVAL", slow, "1", "first"]));
        for (client, commands) in [
            (&mut reader, format!("EXISTS first; EXISTS {other}")),
            (&mut writer, format!("SET {other} 1; PUBLISH news plain")),
        ] {
            std::thread::sleep(std::time::Duration::from_millis(50));
            send(client, &commands);
        }
        let [seen, _] = [&mut reader, &mut writer].map(|it| [reply(it), reply(it)]);
        let messages = [reply(&mut subscriber), reply(&mut subscriber)];
        assert_eq!(reply(&mut script), ":1");
        overtaken += usize::from(seen == [":1", ":0"] && messages[0].ends_with("plain"));
    }
    assert_eq!(overtaken, 0);
}

#[test]
fn the_keys_that_a_script_reads_for_tracking_are_bounded() {
    let server = start(&["--script-memory", "2MiB"]);
    let client = &mut server.connect();
    pipeline(client, "HELLO 3; CLIENT TRACKING ON");
    let reads = "local key = ('k'):rep(60000) for _ = 1, 50 do redis.call('GET', key) end";
    client.send(&command(&["EVAL", reads, "0"]));
    assert!(reply(client).starts_with("-OOM the keys that a script reads for client tracking"));
}

#[test]
fn publish_gets_busy_behind_a_long_script_that_publishes() {
    let server = start(&["--script-busy-after", "100ms"]);
    let [mut script, mut client] = [(); 2].map(|()| server.connect());
    let source = "while ARGV[1] do end return redis.call('PUBLISH', 'news', 1)";
    script.send(&command(&["EVAL", source, "1", "key"]));
    assert_eq!(reply(&mut script), ":0");
    script.send(&command(&["EVAL", source, "1", "key", "for ever"]));
    wait_for("the script to be busy", || run(&mut client, "PING").starts_with("-BUSY"));
    assert!(run(&mut client, "PUBLISH news 1").starts_with("-BUSY"));
    assert_eq!(run(&mut client, "SCRIPT KILL"), "+OK");
}

#[test]
fn more_scripts_than_interpreters_run_across_threads_and_lock_what_they_turn_out_to_need() {
    let server = start(&THREADS);
    let both = "EVAL redis.call('INCR',KEYS[1]);return(redis.call('INCR',KEYS[2])) 2";
    let undeclared = "EVAL redis.call('INCR',KEYS[1]);return(redis.call('INCR',KEYS[1]..'+')) 1";
    let mut clients = Vec::from_iter((0..60).map(|_| server.connect()));
    for _ in 0..20 {
        for (number, client) in clients.iter_mut().enumerate() {
            let tag = TAGS[number % TAGS.len()];
            send(client, &format!("{both} {tag}{number} {number}; {undeclared} {tag}{number}"));
        }
        clients.iter_mut().for_each(|it| assert_eq!(reply(it), reply(it)));
    }
    assert_eq!(run(&mut clients[0], "MGET {a}0 0 {a}0+"), "40 20 20");
}

#[test]
fn a_runaway_script_does_not_hold_up_one_that_has_begun_on_other_keys() {
    let server = start(&THREADS);
    let mut script = server.connect();
    let mut runaways = [(); 2].map(|()| server.connect());
    let source = "for _ = 1, 1000 do for _, key in ipairs(KEYS) do redis.call('INCR', key) end end";
    script.send(&command(&[&["EVAL", source, "6"][..], &TAGS].concat()));
    std::thread::sleep(std::time::Duration::from_millis(20));
    // They declare keys of both threads, and so cannot begin inline.
    for (number, runaway) in runaways.iter_mut().enumerate() {
        let keys = TAGS.map(|tag| format!("{tag}{number}"));
        let words =
            ["EVAL", "while true do end", "6"].into_iter().chain(keys.iter().map(|it| &**it));
        runaway.send(&command(&Vec::from_iter(words)));
    }
    assert_eq!(reply(&mut script), "$-1");
    assert_eq!(run(&mut script, "SCRIPT KILL"), "+OK", "they are still running");
}

#[test]
fn scripts_that_find_no_memory_together_run_one_after_another() {
    let server = start(&[&THREADS[..], &["-m", "64"]].concat());
    let source = "redis.call('DEL', KEYS[1]) redis.call('SETRANGE', KEYS[1], 10000000, 'x') \
        for _ = 1, 200 do redis.call('INCR', KEYS[2]) redis.call('INCR', KEYS[3]) end return 1";
    let mut clients = [(); 8].map(|()| server.connect());
    for tag in TAGS {
        for (number, client) in clients.iter_mut().enumerate() {
            let keys = ["{a}long", tag, "{b}short"].map(|it| format!("{it}{number}"));
            client.send(&command(&["EVAL", source, "3", &keys[0], &keys[1], &keys[2]]));
        }
        clients.iter_mut().for_each(|client| assert_eq!(reply(client), ":1"));
    }
}
