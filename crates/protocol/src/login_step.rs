//! The result of decoding input from a client that has not logged in yet.

use crate::Step;
use ringlane_types::users::{NAME_BYTES_MAX, PASSWORD_BYTES_MAX};

/// Maximum bytes of a user name and password together, including separators.
pub(crate) const LOGIN_BYTES_MAX: usize = 2 * NAME_BYTES_MAX + PASSWORD_BYTES_MAX + 2;

/// The result of decoding an unauthenticated client's input.
pub(crate) enum LoginStep<'b> {
    /// An ordinary decoder step.
    Step(Step<'b>),
    /// Send this reply, then close the connection.
    Last(&'b [u8]),
}
