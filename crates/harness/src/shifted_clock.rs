//! Lets a test set the system clock that a server sees, through the `LD_PRELOAD` library in
//! `shifted_clock.c`.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use crate::scratch_dir;

/// A clock that differs from the host's by whole seconds.
pub struct ShiftedClock {
    directory: PathBuf,
    shift: File,
}

impl ShiftedClock {
    /// A clock that is `seconds` ahead.
    pub fn ahead_by(seconds: i64) -> Self {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let test = std::thread::current().name().unwrap_or_default().replace("::", "-");
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let directory = scratch_dir(&format!("clocks/{test}-{number}"));
        static LIBRARY: OnceLock<Vec<u8>> = OnceLock::new();
        let path = directory.join("clock.so");
        std::fs::write(&path, LIBRARY.get_or_init(|| Self::compile(&path)))
            .expect("the directory is writable");
        let shift = File::create(directory.join("shift")).expect("the directory is writable");
        let clock = Self { directory, shift };
        clock.set_ahead_by(seconds);
        clock
    }

    /// Compiles the library as the file `output`, and returns its bytes.
    fn compile(output: &Path) -> Vec<u8> {
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/shifted_clock.c");
        let mut compiler = Command::new("cc");
        compiler.args(["-Wall", "-shared", "-fPIC", "-o"]).arg(output).arg(source).arg("-ldl");
        assert!(compiler.status().expect("Rust needs cc to link").success());
        std::fs::read(output).expect("the compiler has written it")
    }

    /// A clock that shows this Unix time now.
    pub fn at(seconds: u64) -> Self {
        // The clock would run on while the test waits for a slot.
        crate::cpu::take_slot();
        Self::ahead_by(seconds.cast_signed() - Self::host_seconds())
    }

    /// The Unix time of the host.
    pub fn host_seconds() -> i64 {
        let unix = SystemTime::now().duration_since(UNIX_EPOCH).expect("1970 has passed");
        unix.as_secs().cast_signed()
    }

    /// Steps the clock, also for running servers.
    pub fn set_ahead_by(&self, seconds: i64) {
        self.shift.write_all_at(&seconds.to_ne_bytes(), 0).expect("the file is writable");
    }

    /// The command that runs a server with this clock.
    pub fn prefix(&self) -> [String; 3] {
        let here = self.directory.display();
        [
            "env".into(),
            format!("LD_PRELOAD={here}/clock.so"),
            format!("CLOCK_SHIFT_FILE={here}/shift"),
        ]
    }
}
