//! Compares the client with redis-rs and fred, in alternating rounds against the same node.
//!
//! ```text
//! cargo run --release --manifest-path client/benches/peers/Cargo.toml -- SERVER [SECONDS]
//! ```
//!
//! The node has one CPU and the client another. Each ratio is Ringlane's cost divided by the
//! peer's in the same round, so below 1 is better.

use std::error::Error;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::{Child, Command};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use fred::prelude::{Builder, ClientLike, KeysInterface};
use redis::{AsyncCommands, Commands};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use rustix::time::{ClockId, clock_gettime};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const TASKS: usize = 256;
const KEYS: usize = 1000;
const VALUE: [u8; 100] = [b'v'; 100];
const ROUNDS: usize = 21;
const CONTENDERS: [&str; 5] = [
    "async, CPU ns per get: ringlane",
    "async, CPU ns per get: redis-rs",
    "async, CPU ns per get: fred",
    "blocking, ns per get: ringlane",
    "blocking, ns per get: redis-rs",
];

/// The server's process, which is killed when dropped.
struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn pin(cpu: usize) -> Result<()> {
    let mut set = CpuSet::new();
    set.set(cpu);
    Ok(sched_setaffinity(None, &set)?)
}

/// Starts the server on the first allowed CPU, and moves this thread to the last one.
fn start(binary: &str) -> Result<(Server, SocketAddr)> {
    let allowed = sched_getaffinity(None)?;
    let cpus = Vec::from_iter((0..CpuSet::MAX_CPU).filter(|&cpu| allowed.is_set(cpu)));
    let [first, .., last] = cpus[..] else { return Err("the benchmark needs two CPUs".into()) };
    let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
    pin(first)?;
    let mut command = Command::new(binary);
    command.args(["-l", "127.0.0.1", "-p", &address.port().to_string()]);
    let server = Server(command.args(["-t", "1", "-m", "64", "--log", "error"]).spawn()?);
    pin(last)?;
    for _ in 0..1000 {
        if TcpStream::connect(address).is_ok() {
            return Ok((server, address));
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    Err("the server did not start".into())
}

fn cpu_nanos() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 * 1e9 + time.tv_nsec as f64
}

/// A client that all tasks share.
trait Shared: Clone + Send + 'static {
    fn read(&mut self, key: &str) -> impl Future<Output = Option<Vec<u8>>> + Send;
}

impl Shared for ringlane_client::Client {
    async fn read(&mut self, key: &str) -> Option<Vec<u8>> {
        self.get(key).await.unwrap()
    }
}

impl Shared for redis::aio::MultiplexedConnection {
    async fn read(&mut self, key: &str) -> Option<Vec<u8>> {
        self.get(key).await.unwrap()
    }
}

impl Shared for fred::clients::Client {
    async fn read(&mut self, key: &str) -> Option<Vec<u8>> {
        self.get(key).await.unwrap()
    }
}

/// The CPU time of this process per get, in nanoseconds, including the kernel's.
async fn concurrent(client: &impl Shared, keys: &'static [String], length: Duration) -> f64 {
    let (is_over, began) = (Arc::new(AtomicBool::new(false)), cpu_nanos());
    let tasks = Vec::from_iter((0..TASKS).map(|task| {
        let (mut client, is_over) = (client.clone(), is_over.clone());
        tokio::spawn(async move {
            let mut count = 0;
            while !is_over.load(Relaxed) {
                let value = client.read(&keys[(task + count * TASKS) % KEYS]).await;
                assert_eq!(value.as_deref(), Some(&VALUE[..]));
                count += 1;
            }
            count
        })
    }));
    tokio::time::sleep(length).await;
    is_over.store(true, Relaxed);
    let mut count = 0;
    for task in tasks {
        count += task.await.unwrap();
    }
    (cpu_nanos() - began) / count as f64
}

/// The elapsed time per get, in nanoseconds.
fn serial(keys: &[String], length: Duration, mut read: impl FnMut(&str) -> Option<Vec<u8>>) -> f64 {
    let (began, mut count) = (Instant::now(), 0);
    while began.elapsed() < length {
        assert_eq!(read(&keys[count % KEYS]).as_deref(), Some(&VALUE[..]));
        count += 1;
    }
    began.elapsed().as_nanos() as f64 / count as f64
}

fn report(name: &str, samples: impl Iterator<Item = f64>) {
    let mut sorted = Vec::from_iter(samples);
    sorted.sort_by(f64::total_cmp);
    let [min, low, median, high, max] = [0, 1, 2, 3, 4].map(|at| sorted[at * (ROUNDS - 1) / 4]);
    println!(
        "{name:<44} median {median:>9.3}, quartiles {low:.3} to {high:.3}, range {min:.3} to {max:.3}"
    );
}

fn main() -> Result<()> {
    let mut arguments = std::env::args().skip(1);
    let binary = arguments.next().ok_or("usage: peers SERVER [SECONDS]")?;
    let seconds = arguments.next().map_or(Ok(40), |text| text.parse())?;
    let length = Duration::from_secs(seconds) / ((ROUNDS + 1) * CONTENDERS.len()) as u32;
    let (_server, address) = start(&binary)?;
    let keys: &[String] = Vec::from_iter((0..KEYS).map(|at| format!("key:{at:08}"))).leak();

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let url = format!("redis://{address}");
    let ours = runtime.block_on(ringlane_client::Client::connect(address.to_string()))?;
    let redis = redis::Client::open(&*url)?;
    let multiplexed = runtime.block_on(redis.get_multiplexed_async_connection())?;
    let mut fred = Builder::from_config(fred::prelude::Config::from_url(&url)?);
    let fred = fred.with_connection_config(|it| it.tcp.nodelay = Some(true)).build()?;
    runtime.block_on(fred.init())?;
    let blocking = ringlane_client::blocking::Client::connect(address.to_string())?;
    let mut connection = redis.get_connection()?;
    blocking.set_many(keys.iter().map(|key| (key, VALUE))).execute()?;

    let mut rounds = [[0.0; CONTENDERS.len()]; ROUNDS + 1];
    for (round, costs) in rounds.iter_mut().enumerate() {
        for at in (0..CONTENDERS.len()).map(|turn| (turn + round) % CONTENDERS.len()) {
            costs[at] = match at {
                0 => runtime.block_on(concurrent(&ours, keys, length)),
                1 => runtime.block_on(concurrent(&multiplexed, keys, length)),
                2 => runtime.block_on(concurrent(&fred, keys, length)),
                3 => serial(keys, length, |key| blocking.get(key).execute().unwrap()),
                _ => serial(keys, length, |key| connection.get(key).unwrap()),
            };
        }
    }
    // The first round is the warm-up.
    let rounds = || rounds[1..].iter();
    for (at, name) in CONTENDERS.iter().enumerate() {
        report(name, rounds().map(|costs| costs[at]));
    }
    let ratios = rounds().map(|costs| costs[0] / costs[1].min(costs[2]));
    report("async ratio to the better peer (target 0.7)", ratios);
    report("blocking ratio to redis-rs (target 1)", rounds().map(|costs| costs[3] / costs[4]));
    Ok(())
}
