//! Authorizes and dispatches the cluster administration commands, `POST /cluster/...`.
//!
//! If the cluster has a key, a command must prove that its sender holds the key
//! ([`SteeringRequest::verified`]), even on this machine, which may have other users. Without a key
//! any node may join the cluster, and a command must come from this machine and from a user with
//! permission to shut the node down. Commands from web pages are refused, since browsers send
//! requests wherever a page wants.

use std::net::IpAddr;
use std::net::TcpStream;

use super::Admin;
use super::login::Visitor;
use ringlane_admin::http::{HttpRequest, HttpResponse, HttpStatus, Method};
use ringlane_admin::steering::SteeringRequest;
use ringlane_protocol::MemcachedCommand;

impl Admin {
    /// Authorizes and executes a cluster administration command.
    pub(super) async fn steer(
        &self,
        request: &HttpRequest<'_>,
        command: &SteeringRequest,
        visitor: &Visitor<'_>,
    ) -> HttpResponse {
        if request.method != Method::Post {
            let status = HttpStatus::MethodNotAllowed("POST");
            return HttpResponse::text(status, "commands are given with POST");
        }
        if let Err(reason) = self.check_operator(request, command, visitor.is_local) {
            return HttpResponse::text(HttpStatus::Forbidden, reason);
        }
        let is_proved = self.node.config.cluster.as_ref().is_some_and(|it| it.key.is_some());
        if !is_proved
            && let Err(refusal) = self.authorize(request, visitor, MemcachedCommand::Shutdown).await
        {
            return refusal;
        }
        let Some(driver) = self.cluster.get() else {
            return HttpResponse::text(HttpStatus::Conflict, "this node has no cluster");
        };
        match driver.steer(command).await {
            Ok(text) => HttpResponse::text(HttpStatus::Ok, &text),
            Err(text) => HttpResponse::text(HttpStatus::Conflict, &text),
        }
    }

    fn check_operator(
        &self,
        request: &HttpRequest<'_>,
        command: &SteeringRequest,
        is_local: bool,
    ) -> Result<(), &'static str> {
        if request.has_origin {
            return Err("commands are not taken from web pages");
        }
        let config = self.node.config.cluster.as_ref();
        let Some((config, key)) = config.and_then(|config| Some((config, config.key.as_ref()?)))
        else {
            let reason =
                "without a cluster key, commands are taken from the node's own machine only";
            return if is_local { Ok(()) } else { Err(reason) };
        };
        let proof = request.authorization.unwrap_or_default();
        let (last, now) = (self.last_command_at.get(), self.node.clock.now());
        let keys = self.cluster.get().and_then(|driver| driver.keys());
        let keys = keys.unwrap_or_else(|| key.clone().into());
        let made = keys
            .accepted()
            .find_map(|key| command.verified(key, &config.node_id, proof, last, now));
        let made = made.ok_or(
            "no proof of the cluster's key: give the file with --cluster-key-file, and check the clocks",
        )?;
        self.last_command_at.set(made);
        Ok(())
    }
}

/// Whether the client of a connection runs on this machine.
pub(super) fn is_local(stream: &TcpStream) -> bool {
    let (Ok(client), Ok(here)) = (stream.peer_addr(), stream.local_addr()) else { return false };
    is_same_host(client.ip(), here.ip())
}

fn is_same_host(client: IpAddr, here: IpAddr) -> bool {
    client.to_canonical().is_loopback() || client == here
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_is_local_by_loopback_or_by_the_address_it_asks() {
        let is_same = |client: &str, here: &str| {
            is_same_host(client.parse().expect("an address"), here.parse().expect("an address"))
        };
        assert!(is_same("127.0.0.1", "127.0.0.1") && is_same("::1", "::1"));
        assert!(is_same("::ffff:127.0.0.1", "::ffff:127.0.0.1"));
        assert!(is_same("10.0.0.5", "10.0.0.5"));
        assert!(!is_same("10.0.0.6", "10.0.0.5") && !is_same("::ffff:10.0.0.6", "::1"));
    }
}
