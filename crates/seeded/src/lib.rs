//! Seeds for randomized tests, and `proptest` with those seeds.
//!
//! The environment variable `RINGLANE_SEED` controls every randomized test:
//!
//! | value | seed | number of cases |
//! |---|---|---|
//! | unset or empty | fixed | short |
//! | `random` | new for each test | long |
//! | a positive number | that number | long |
//!
//! The output of a failed test contains `RINGLANE_SEED=<number>`, which repeats its cases.
//!
//! No other crate depends on `proptest`. Tests import [`prelude`], whose [`proptest!`] takes its
//! seed from [`seed`], so a property test cannot be unseeded by accident.
//!
//! This crate is internal to Ringlane and has no stable API.

use std::hash::{BuildHasher, RandomState};
use std::num::NonZeroU64;

use proptest::test_runner::{Config, RngSeed};
pub use proptest::{collection, option, sample};

/// The prelude of `proptest`, with the seeded [`proptest!`] in place of the original.
pub mod prelude {
    pub use crate::{cases, proptest};
    pub use ::proptest::prelude::{
        BoxedStrategy, Just, ProptestConfig, Strategy, TestCaseError, any, prop, prop_assert,
        prop_assert_eq, prop_assert_ne, prop_assume, prop_compose, prop_oneof,
    };
}

#[doc(hidden)]
pub use proptest::proptest as unseeded_proptest;

const VARIABLE: &str = "RINGLANE_SEED";
const DEFAULT_SEED: u64 = 0x5eed;

/// The meaning of `RINGLANE_SEED`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    Default,
    Random,
    Given(NonZeroU64),
}

impl Mode {
    fn from_env() -> Self {
        Self::parse(&std::env::var_os(VARIABLE).unwrap_or_default().to_string_lossy())
    }

    fn parse(value: &str) -> Self {
        match value {
            "" => Self::Default,
            "random" => Self::Random,
            number => Self::Given(number.parse().unwrap_or_else(|_| {
                panic!("{VARIABLE} must be `random` or a positive number, not `{number}`")
            })),
        }
    }

    fn seed(self) -> u64 {
        match self {
            Self::Default => DEFAULT_SEED,
            Self::Random => RandomState::new().hash_one(()).max(1),
            Self::Given(seed) => seed.get(),
        }
    }

    fn cases<T>(self, short: T, long: T) -> T {
        if self == Self::Default { short } else { long }
    }
}

/// Returns the seed for a test, which is never 0, and prints it to the test's captured output.
///
/// # Panics
/// If `RINGLANE_SEED` is invalid.
pub fn seed() -> u64 {
    let seed = Mode::from_env().seed();
    println!("{VARIABLE}={seed}");
    seed
}

/// Returns the number of cases of an expensive test: `long` if `RINGLANE_SEED` is set, otherwise
/// `short`.
///
/// # Panics
/// If `RINGLANE_SEED` is invalid.
pub fn cases<T>(short: T, long: T) -> T {
    Mode::from_env().cases(short, long)
}

/// Returns the number in the environment variable `name`, if that is set.
///
/// # Panics
/// If it is not a number.
pub fn setting(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} must be a number, not `{text}`")))
}

#[doc(hidden)]
pub fn with_seed(config: Config) -> Config {
    Config { rng_seed: RngSeed::Fixed(seed()), ..config }
}

/// Defines property tests as the macro of `proptest` does, seeded by [`seed`].
#[macro_export]
macro_rules! proptest {
    (#![proptest_config($config:expr)] $($tests:tt)*) => {
        $crate::unseeded_proptest! {
            #![proptest_config($crate::with_seed($config))]
            $($tests)*
        }
    };
    ($($tests:tt)*) => {
        $crate::unseeded_proptest! {
            #![proptest_config($crate::with_seed($crate::prelude::ProptestConfig::default()))]
            $($tests)*
        }
    };
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::Mode;
    use super::prelude::*;

    thread_local!(static DRAWN: RefCell<Vec<u64>> = const { RefCell::new(Vec::new()) });

    proptest! {
        fn draw(number: u64) {
            DRAWN.with_borrow_mut(|drawn| drawn.push(number));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(3))]
        fn draw_with_config(number in any::<u64>()) {
            DRAWN.with_borrow_mut(|drawn| drawn.push(number));
        }
    }

    #[test]
    fn a_property_repeats_its_cases_unless_random_seeds_are_requested() {
        for property in [draw, draw_with_config] {
            let [first, second] = [(); 2].map(|()| {
                property();
                DRAWN.take()
            });
            assert_eq!(first == second, Mode::from_env() != Mode::Random);
        }
    }

    #[test]
    fn the_variable_selects_the_seed_and_the_number_of_cases() {
        let [default, random, given] = ["", "random", "4711"].map(Mode::parse);
        assert_eq!(default.seed(), default.seed());
        assert_ne!(random.seed(), random.seed());
        assert_eq!(given.seed(), 4711);
        assert_eq!([default, random, given].map(|mode| mode.cases(1, 9)), [1, 9, 9]);
    }

    #[test]
    #[should_panic(expected = "RINGLANE_SEED must be `random` or a positive number, not `0`")]
    fn an_invalid_seed_is_rejected() {
        Mode::parse("0");
    }
}
