//! The setting that chooses the kernel's interface for the cores' sockets.

/// The values of `--io`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum IoBackEnd {
    /// io_uring where the process may use it, and otherwise epoll.
    #[default]
    Auto,
    /// io_uring, without which the node does not start.
    Uring,
    /// epoll.
    Epoll,
}

impl IoBackEnd {
    /// Each value with its name.
    pub const NAMES: [(&str, Self); 3] =
        [("auto", Self::Auto), ("uring", Self::Uring), ("epoll", Self::Epoll)];
}
