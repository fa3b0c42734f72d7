//! Reads from a socket that has a timeout.
//!
//! Linux ends such a read with `EINTR` when any signal wakes its thread, even the ignored `SIGCHLD` of
//! another test's server.

use std::io::{self, ErrorKind, Read};

/// An extension of [`Read`].
pub trait Receive: Read {
    /// Like [`Read::read`], but goes on after a signal.
    fn receive(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.read(buffer) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                outcome => return outcome,
            }
        }
    }
}

impl<R: Read + ?Sized> Receive for R {}
