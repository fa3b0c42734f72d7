//! The state through which a Lua interpreter and the `ScriptRun` that drives it exchange jobs,
//! commands and replies, and the per-script state of the Lua libraries.
//!
//! All state is in cells whose contents are taken out and put back, since a script may be paused at
//! any moment.

use std::cell::Cell;
use std::fmt;
use std::sync::Arc;

use rand::SeedableRng;
use rand::rngs::SmallRng;

use crate::code::{Code, FunctionFacts};

/// What an interpreter wants of its owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// The owner must replace the command in the buffer with its reply.
    Call,
    /// Whether the user may say the command in the buffer: a boolean or an error in its place.
    Check,
    /// Nothing: its slice is over.
    Pause,
    /// The interpreter is ready for another job. The buffer holds the last job's reply.
    Done,
}

/// What an interpreter is to do.
#[derive(Debug)]
pub(crate) struct Job {
    pub(crate) code: Arc<Code>,
    pub(crate) task: Task,
}

/// What is done with code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Task {
    /// It is compiled. If it is a library, it registers its functions.
    Load,
    /// It is run, or the function of it with this number. The buffer has the keys, then the other arguments.
    Run { function: Option<usize>, keys: usize, version3: bool },
}

/// What scripts can choose of `cjson`. Each begins with the defaults.
#[derive(Clone, Copy, Debug)]
pub(crate) struct JsonOptions {
    pub(crate) encode_depth: i32,
    pub(crate) decode_depth: i32,
    pub(crate) precision: i32,
    /// Whether arrays with many holes become objects, and the ratio and length from which they count as such.
    pub(crate) sparse: (bool, i32, i32),
    pub(crate) encodes_invalid: bool,
    pub(crate) decodes_invalid: bool,
}

impl JsonOptions {
    /// The deepest nesting that can be chosen.
    pub(crate) const DEPTH_MAX: i32 = 1000;
}

impl Default for JsonOptions {
    fn default() -> Self {
        Self {
            encode_depth: Self::DEPTH_MAX,
            decode_depth: Self::DEPTH_MAX,
            precision: 14,
            sparse: (false, 2, 10),
            encodes_invalid: false,
            decodes_invalid: true,
        }
    }
}

/// The cells of one interpreter.
#[derive(Default)]
pub(crate) struct Exchange {
    pub(crate) job: Cell<Option<Job>>,
    /// Arguments, commands and replies, in RESP.
    pub(crate) buffer: Cell<Vec<u8>>,
    /// The script wants RESP3 replies.
    pub(crate) version3: Cell<bool>,
    /// While a library is loaded, and until they are taken: its functions.
    pub(crate) registered: Cell<Vec<FunctionFacts>>,
    pub(crate) is_registering: Cell<bool>,
    /// Where the script has failed.
    pub(crate) line: Cell<Option<i32>>,
    pub(crate) json: Cell<JsonOptions>,
    /// The generator of `math.random`, once the script has used or seeded it.
    pub(crate) random: Cell<Option<SmallRng>>,
    /// The seed of the next script that gives none.
    pub(crate) seed: Cell<u64>,
}

impl Exchange {
    pub(crate) fn new(seed: u64) -> Self {
        Self { seed: Cell::new(seed), ..Self::default() }
    }

    /// Forgets what the last script has chosen.
    pub(crate) fn reset(&self) {
        self.version3.set(false);
        self.line.set(None);
        self.json.take();
        self.random.take();
    }

    /// Takes out the generator of `math.random`.
    pub(crate) fn take_random(&self) -> SmallRng {
        let fresh = || SmallRng::seed_from_u64(self.seed.replace(self.seed.get().wrapping_add(1)));
        self.random.take().unwrap_or_else(fresh)
    }
}

impl fmt::Debug for Exchange {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Exchange").finish_non_exhaustive()
    }
}
