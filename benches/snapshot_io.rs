//! Benchmarks direct writes of snapshot batches through glommio against those of a plain thread.
//!
//! The results are the write rate and the CPU time of both the writing thread and the whole
//! process, which includes the kernel's io_uring workers.
//!
//! ```text
//! cargo bench -p ringlane-benches --bench snapshot_io    1 GiB with each method, to target/tmp
//! ```
//!
//! `.ci/run bench` writes a few batches.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};

use glommio::LocalExecutorBuilder;
use glommio::io::DmaFile;

const BATCH_BYTES: usize = 256 << 10;
const ALIGNMENT: usize = 4096;

/// The time, and the CPU that this thread and all threads have used.
fn clocks() -> (Instant, [Duration; 2]) {
    let cpu = |task: &Path| {
        let text = fs::read_to_string(task.join("schedstat")).unwrap_or_default();
        Duration::from_nanos(text.split(' ').next().and_then(|it| it.parse().ok()).unwrap_or(0))
    };
    let tasks = fs::read_dir("/proc/self/task").expect("this is Linux").flatten();
    let all = tasks.map(|task| cpu(&task.path())).sum();
    (Instant::now(), [cpu(Path::new("/proc/thread-self")), all])
}

fn report(name: &str, batches: usize, (begun, before): (Instant, [Duration; 2])) {
    let ((ended, after), megabytes) = (clocks(), (batches * BATCH_BYTES) as f64 / 1e6);
    let [own, all] =
        [0, 1].map(|at| after[at].saturating_sub(before[at]).as_micros() as f64 / megabytes);
    let rate = megabytes / (ended - begun).as_secs_f64();
    println!(
        "{name:24} {rate:6.0} MB/s; CPU for a MB: {own:4.0} µs of this thread, {all:4.0} of all"
    );
}

fn by_thread(path: &Path, batch: &[u8], batches: usize) -> io::Result<()> {
    let mut file =
        File::options().write(true).create_new(true).custom_flags(libc::O_DIRECT).open(path)?;
    let (mut memory, begun) = (vec![0; BATCH_BYTES + ALIGNMENT], clocks());
    let start = memory.as_ptr().align_offset(ALIGNMENT);
    let aligned = &mut memory[start..][..BATCH_BYTES];
    for _ in 0..batches {
        aligned.copy_from_slice(batch);
        file.write_all(aligned)?;
    }
    file.sync_data()?;
    report("a thread", batches, begun);
    Ok(())
}

async fn by_glommio(path: &Path, batch: &Rc<[u8]>, batches: usize, depth: usize) -> io::Result<()> {
    let (file, begun) = (Rc::new(DmaFile::create(path).await?), clocks());
    let write = |first| {
        let (file, batch) = (file.clone(), batch.clone());
        glommio::spawn_local(async move {
            for number in (first..batches).step_by(depth) {
                let mut buffer = file.alloc_dma_buffer(BATCH_BYTES);
                buffer.as_bytes_mut().copy_from_slice(&batch);
                assert_eq!(
                    file.write_at(buffer, (number * BATCH_BYTES) as u64).await?,
                    BATCH_BYTES
                );
            }
            io::Result::Ok(())
        })
    };
    for task in (0..depth).map(write).collect::<Vec<_>>() {
        task.await?;
    }
    file.fdatasync().await?;
    report(&format!("glommio, {depth} at a time"), batches, begun);
    Ok(())
}

fn main() -> io::Result<()> {
    let batches = if std::env::args().any(|it| it == "--bench") { 4096 } else { 8 };
    let name = format!("snapshot-io-{}", std::process::id());
    let (path, batch) =
        (Path::new(env!("CARGO_TARGET_TMPDIR")).join(name), Rc::from(vec![7; BATCH_BYTES]));
    let executor = LocalExecutorBuilder::default().io_memory(8 * BATCH_BYTES).make();
    for depth in [0, 1, 4] {
        let outcome = match &executor {
            _ if depth == 0 => by_thread(&path, &batch, batches),
            Ok(executor) => executor.run(by_glommio(&path, &batch, batches, depth)),
            Err(error) => Err(io::Error::other(error.to_string())),
        };
        let _ = fs::remove_file(&path);
        if let Err(error) = outcome {
            println!("SKIPPED: no direct I/O or no io_uring here ({error})");
        }
    }
    Ok(())
}
