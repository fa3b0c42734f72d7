//! Counts the instructions of the server's cores, in a test that runs itself again under callgrind.
//!
//! Callgrind collects only inside [`COUNTED`], so the simulation's own work is left out. Two marker
//! functions make it reset its counters and write them to a file, which the test reads at once.

use std::hint::black_box;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::{env, fs};

use ringlane_harness::scratch_dir;

/// Names callgrind's output file to the process under it.
const OUTPUT: &str = "RINGLANE_CALLGRIND_OUTPUT";
/// The function in which the simulation calls the product.
const COUNTED: &str = "ringlane_simulation::node::run_counted";
/// Keeps glibc from `rep movsb`, which callgrind executes and counts byte by byte.
const VECTOR_COPIES: &str =
    "glibc.cpu.x86_rep_movsb_threshold=1000000000:glibc.cpu.x86_rep_stosb_threshold=1000000000";

/// Whether this process runs under callgrind.
pub fn is_running() -> bool {
    env::var_os(OUTPUT).is_some()
}

/// Runs a test of this binary under callgrind. It must pass.
pub fn run_test(name: &str) {
    let file = scratch_dir(&name.replace("::", "-")).join("counts");
    let output = Command::new("valgrind")
        .args(["--tool=callgrind", "--quiet", "--vgdb=no", "--separate-recs=1"])
        .arg(format!("--toggle-collect={COUNTED}"))
        .arg(format!("--zero-before={}::begin_count", module_path!()))
        .arg(format!("--dump-before={}::end_count", module_path!()))
        .arg(format!("--callgrind-out-file={}", file.display()))
        .arg(env::current_exe().expect("the test has a binary"))
        .args([name, "--exact", "--include-ignored", "--nocapture"])
        .env(OUTPUT, &file)
        .env("GLIBC_TUNABLES", VECTOR_COPIES)
        .output()
        .expect("valgrind starts");
    let printed = String::from_utf8_lossy(&output.stdout);
    print!("{printed}");
    let has_passed = output.status.success() && printed.contains(" 1 passed");
    assert!(has_passed, "{}", String::from_utf8_lossy(&output.stderr));
}

/// The instructions that the cores execute during `work`.
pub fn count(work: impl FnOnce()) -> u64 {
    static DUMPS: AtomicU64 = AtomicU64::new(0);
    begin_count();
    work();
    end_count();
    let number = DUMPS.fetch_add(1, Relaxed) + 1;
    let path = format!("{}.{number}", env::var(OUTPUT).expect("callgrind runs"));
    let dump = fs::read(&path).expect("callgrind has seen the marker");
    fs::remove_file(&path).expect("the file exists");
    let end = String::from_utf8_lossy(&dump[dump.len().saturating_sub(64)..]);
    let total = end.split_once("totals:").and_then(|(_, total)| total.trim().parse().ok());
    total.filter(|total| *total > 0).expect("callgrind has found the counted function")
}

// The markers have different bodies, so that the linker cannot merge them.
#[inline(never)]
fn begin_count() {
    black_box(1);
}

#[inline(never)]
fn end_count() {
    black_box(2);
}
