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

/// The reason that an interpreter yields to its owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// The owner must replace the command in the buffer with its reply.
    Call,
    /// The owner must replace the command in the buffer with its ACL check: a boolean or an error.
    Check,
    /// The time slice is over.
    Pause,
    /// The interpreter is ready for another job. The buffer holds the last job's reply.
    Done,
}

/// A unit of work for an interpreter.
#[derive(Debug)]
pub(crate) struct Job {
    pub(crate) code: Arc<Code>,
    pub(crate) task: Task,
}

/// The action that a job takes on its code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Task {
    /// Compiles the code. A library also registers its functions.
    Load,
    /// Runs the script, or the function with this index. The buffer holds keys, then arguments.
    Run { function: Option<usize>, keys: usize, version3: bool },
}

/// The `cjson` options that a script can set. Each script starts with the defaults.
#[derive(Clone, Copy, Debug)]
pub(crate) struct JsonOptions {
    pub(crate) encode_depth: i32,
    pub(crate) decode_depth: i32,
    pub(crate) precision: i32,
    /// Whether sparse arrays become objects, and the ratio and length that make an array sparse.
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
    /// The functions that the library being loaded has registered, until the owner takes them.
    pub(crate) registered: Cell<Vec<FunctionFacts>>,
    pub(crate) is_registering: Cell<bool>,
    /// The line at which the script failed.
    pub(crate) line: Cell<Option<i32>>,
    pub(crate) json: Cell<JsonOptions>,
    /// The generator of `math.random`, once the script has used or seeded it.
    pub(crate) random: Cell<Option<SmallRng>>,
    /// The seed for the next script that does not call `math.randomseed`.
    pub(crate) seed: Cell<u64>,
}

impl Exchange {
    pub(crate) fn new(seed: u64) -> Self {
        Self { seed: Cell::new(seed), ..Self::default() }
    }

    /// Resets the per-script state.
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
