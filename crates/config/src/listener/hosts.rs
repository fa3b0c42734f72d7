//! Chooses the `Host` header values that the HTTP ports accept, as a defence against DNS rebinding.
//!
//! The names are restricted only on a loopback port of a node without a users file, because nothing
//! else keeps a web page from using such a port.

use std::net::IpAddr;

use ringlane_protocol::hosts::AllowedHosts;

use crate::Config;

impl Config {
    /// The names under which the admin port is served.
    pub fn admin_hosts(&self) -> AllowedHosts {
        self.hosts_at(self.admin.map(|address| address.ip()).as_slice())
    }

    /// Only loopback protects a port without users, and DNS rebinding lets a web page reach it.
    pub(crate) fn hosts_at(&self, addresses: &[IpAddr]) -> AllowedHosts {
        let is_local = addresses.iter().all(|address| address.to_canonical().is_loopback());
        match is_local && self.auth_file.is_none() {
            true => AllowedHosts::only(&self.allowed_hosts),
            false => AllowedHosts::default(),
        }
    }
}
