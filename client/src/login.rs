//! Credentials for nodes that require authentication.

use std::fmt;

use ringlane_types::users::Credentials;

/// A user and the password, for every node of a cluster.
#[derive(Clone, PartialEq, Eq)]
pub struct Login {
    /// The name of the user.
    pub user: String,
    /// The password.
    pub password: String,
}

impl Login {
    /// What is sent.
    pub fn credentials(&self) -> Credentials<'_> {
        Credentials { user: self.user.as_bytes(), password: self.password.as_bytes() }
    }
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Login({}, ..)", self.user)
    }
}
