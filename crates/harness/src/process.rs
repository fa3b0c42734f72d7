//! A child process of a test: its log, its signals and its statistics in `/proc`.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use crate::{binary, cpu, wait_for};

/// How much of a log is kept. The rest is read and discarded.
const LOG_BYTES_MAX: usize = 16 << 20;
/// How much of the end of a log a failed test prints.
const PRINTED_BYTES_MAX: usize = 64 << 10;

/// A command that runs the binary under test.
pub fn ringlane() -> Command {
    cpu::take_slot();
    Command::new(binary())
}

/// A command that runs the binary under test through a wrapper such as `env` or `taskset`.
pub fn ringlane_by(prefix: &[impl AsRef<str>]) -> Command {
    let [program, arguments @ ..] = prefix else { return ringlane() };
    cpu::take_slot();
    let mut command = Command::new(program.as_ref());
    command.args(arguments.iter().map(AsRef::as_ref)).arg(binary());
    command
}

/// Sends a signal, named without `SIG`, to a process that the test started.
pub fn signal(pid: u32, name: &str) {
    let signal = match name {
        "CONT" => Signal::CONT,
        "HUP" => Signal::HUP,
        "INT" => Signal::INT,
        "KILL" => Signal::KILL,
        "PIPE" => Signal::PIPE,
        "QUIT" => Signal::QUIT,
        "STOP" => Signal::STOP,
        "TERM" => Signal::TERM,
        "USR1" => Signal::USR1,
        "USR2" => Signal::USR2,
        _ => panic!("the harness has no signal {name}"),
    };
    let pid = Pid::from_raw(pid.cast_signed()).expect("a process id");
    kill_process(pid, signal).expect("the process exists");
}

/// A full pipe, as the stderr of a process whose log is not read. Writes block while the returned
/// reader exists.
pub fn full_pipe() -> (std::io::PipeReader, Stdio) {
    let (reader, mut writer) = std::io::pipe().expect("a pipe");
    rustix::io::ioctl_fionbio(&writer, true).expect("the pipe can be made non-blocking");
    while writer.write(&[b'.'; 4096]).is_ok() {}
    rustix::io::ioctl_fionbio(&writer, false).expect("the pipe can be made blocking");
    (reader, writer.into())
}

/// A child process. Dropping it kills the process and, if the test has failed, prints its log.
pub struct Process {
    child: Child,
    command: String,
    log: Arc<Mutex<Vec<u8>>>,
    log_reader: Option<JoinHandle<()>>,
}

impl Process {
    /// Starts `command` and collects its stderr for [`Self::log`].
    pub fn spawn(command: &mut Command) -> Self {
        Self::spawn_with_stderr(command, Stdio::piped())
    }

    /// Starts `command` with the given stderr, which is collected only if it is `Stdio::piped()`.
    pub fn spawn_with_stderr(command: &mut Command, stderr: impl Into<Stdio>) -> Self {
        cpu::take_slot();
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(stderr).spawn();
        let mut child = child.unwrap_or_else(|error| panic!("{command:?}: {error}"));
        let log = Arc::<Mutex<Vec<u8>>>::default();
        let log_reader = child.stderr.take().map(|mut stderr| {
            let log = log.clone();
            std::thread::spawn(move || {
                let mut buffer = [0; 4096];
                while let Ok(count @ 1..) = stderr.read(&mut buffer) {
                    let mut log = log.lock().expect("the lock is not poisoned");
                    if log.len() < LOG_BYTES_MAX {
                        log.extend_from_slice(&buffer[..count]);
                    }
                }
            })
        });
        Self { child, command: format!("{command:?}"), log, log_reader }
    }

    /// The process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// What the process has written to stderr. The text is complete once its exit has been seen.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&self.log.lock().expect("the lock is not poisoned")).into_owned()
    }

    /// Waits until the log contains `text`. Fails if the process exits without logging it.
    #[track_caller]
    pub fn wait_for_log(&mut self, text: &str) {
        wait_for(&format!("{text:?} in the log"), || {
            let (status, is_logged) = (self.exit_status(), self.log().contains(text));
            assert!(is_logged || status.is_none(), "the process exited without logging {text:?}");
            is_logged
        });
    }

    /// Waits until `address` accepts a connection, and returns it. Fails if the process exits.
    #[track_caller]
    pub fn wait_until_listening(&mut self, address: SocketAddr) -> TcpStream {
        let mut stream = None;
        wait_for(&format!("a listener on {address}"), || {
            stream = TcpStream::connect_timeout(&address, Duration::from_secs(1)).ok();
            if stream.is_none() {
                self.assert_alive();
            }
            stream.is_some()
        });
        stream.expect("the wait has ended")
    }

    /// Sends a signal, named without `SIG`. `STOP` returns once every thread has stopped, because a
    /// thread on a busy machine may run on for a while.
    pub fn signal(&self, name: &str) {
        signal(self.pid(), name);
        if name == "STOP" {
            let has_stopped = |stat: &String| {
                stat.rsplit(") ").next().is_some_and(|it| it.starts_with(['T', 't', 'Z']))
            };
            wait_for("all threads to stop", || self.thread_states().iter().all(has_stopped));
        }
    }

    /// Returns the kernel's state of each thread, to distinguish a hung thread from a busy one.
    pub(crate) fn thread_states(&self) -> Vec<String> {
        let directory = format!("/proc/{}/task", self.pid());
        let tasks = std::fs::read_dir(directory).into_iter().flatten().flatten();
        tasks.filter_map(|task| std::fs::read_to_string(task.path().join("stat")).ok()).collect()
    }

    /// The exit status, or `None` while the process runs.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        let status = self.child.try_wait().expect("the process is a child")?;
        // The wait is bounded because a grandchild may keep the pipe open.
        let (reader, begun) = (self.log_reader.take(), Instant::now());
        while reader.as_ref().is_some_and(|it| !it.is_finished()) && begun.elapsed().as_secs() < 2 {
            std::thread::sleep(Duration::from_millis(1));
        }
        Some(status)
    }

    /// Waits for the process to exit.
    #[track_caller]
    pub fn wait(&mut self) -> ExitStatus {
        wait_for("the process to exit", || self.exit_status().is_some());
        self.exit_status().expect("the process has exited")
    }

    /// Fails if the process has exited.
    #[track_caller]
    pub fn assert_alive(&mut self) {
        if let Some(status) = self.exit_status() {
            panic!("the process has exited with {status}");
        }
    }

    /// The ids of the threads whose names begin with `prefix`.
    pub fn threads(&self, prefix: &str) -> Vec<u32> {
        let tasks = std::fs::read_dir(format!("/proc/{}/task", self.pid()));
        let id = |task: std::fs::DirEntry| {
            let name = std::fs::read_to_string(task.path().join("comm")).ok()?;
            name.starts_with(prefix).then(|| task.file_name().to_str()?.parse().ok())?
        };
        tasks.expect("the process is alive").flatten().filter_map(id).collect()
    }

    /// Resident memory of the process in bytes.
    pub fn rss_bytes(&self) -> u64 {
        self.status_bytes("VmRSS:")
    }

    /// The most it has had since [`Self::forget_peak`].
    pub fn peak_rss_bytes(&self) -> u64 {
        self.status_bytes("VmHWM:")
    }

    /// From here on the peak counts.
    pub fn forget_peak(&self) {
        std::fs::write(format!("/proc/{}/clear_refs", self.pid()), "5").expect("it is our child");
    }

    fn status_bytes(&self, name: &str) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid()))
            .expect("the process is alive");
        let line = status.lines().find(|line| line.starts_with(name)).expect("such a line");
        line.split_whitespace().nth(1).and_then(|kib| kib.parse::<u64>().ok()).expect("KiB") << 10
    }

    /// Its open files: each number and what it stands for.
    pub fn descriptors(&self) -> Vec<String> {
        let files = std::fs::read_dir(format!("/proc/{}/fd", self.pid()));
        let files = files.expect("the process is alive").flatten();
        // One that has been closed since it was listed is none.
        let open = files.filter_map(|file| {
            let stands_for = std::fs::read_link(file.path()).ok()?;
            Some(format!("{} {}", file.file_name().display(), stands_for.display()))
        });
        open.collect()
    }

    /// CPU time of all its threads, to a hundredth of a second.
    pub fn cpu_time(&self) -> Duration {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.pid()))
            .expect("the process is alive");
        // As proc(5) counts them, utime and stime are the 14th and 15th, after the name.
        let (_, fields) = stat.rsplit_once(')').expect("a name in brackets");
        let ticks = fields.split_whitespace().skip(11).take(2).map(|n| n.parse::<u64>());
        Duration::from_millis(10 * ticks.map(|n| n.expect("a number")).sum::<u64>())
    }

    /// How long its threads whose names begin so were ready to run and had no CPU.
    pub fn waited_for_cpu(&self, name: &str) -> Duration {
        let threads = std::fs::read_dir(format!("/proc/{}/task", self.pid()));
        let threads = threads.expect("the process is alive").flatten();
        let nanos = threads.filter_map(|thread| {
            let read = |file| std::fs::read_to_string(thread.path().join(file)).ok();
            // Its time on a CPU, its time of waiting for one, and how often it had one.
            let schedule = read("comm")?.starts_with(name).then(|| read("schedstat"))??;
            schedule.split_whitespace().nth(1)?.parse::<u64>().ok()
        });
        Duration::from_nanos(nanos.sum())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let state = self.exit_status().map_or("still running".into(), |status| status.to_string());
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            let log = self.log().into_bytes();
            let end = String::from_utf8_lossy(&log[log.len().saturating_sub(PRINTED_BYTES_MAX)..]);
            eprintln!("--- {} ({state})\n{end}", self.command);
        }
    }
}
