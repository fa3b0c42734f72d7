//! The user accounts of test servers.

use std::fs::{Permissions, set_permissions};
use std::os::unix::fs::PermissionsExt;

/// The file: `alice` has the password `secret`, `default` has `a-default`.
pub const USERS: &str = "tests/data/users.txt";

/// Closes the file to others, as servers demand and git does not remember.
pub fn guard_users() {
    set_permissions(USERS, Permissions::from_mode(0o600)).expect("the tree is ours");
}
