//! The host names that the HTTP ports serve.

use std::net::IpAddr;

use ringlane_protocol::hosts::AllowedHosts;

use crate::Config;

impl Config {
    /// The names under which the admin port is served.
    pub fn admin_hosts(&self) -> AllowedHosts {
        self.hosts_at(self.admin.map(|address| address.ip()).as_slice())
    }

    /// Only loopback protects a port without users, and DNS rebinding lets a web page reach it.
    pub(super) fn hosts_at(&self, addresses: &[IpAddr]) -> AllowedHosts {
        let is_local = addresses.iter().all(|address| address.to_canonical().is_loopback());
        match is_local && self.auth_file.is_none() {
            true => AllowedHosts::only(&self.allowed_hosts),
            false => AllowedHosts::default(),
        }
    }
}
