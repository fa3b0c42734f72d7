//! ROLE and INFO on the ports at which the node is a replica or a sentinel.

use super::command_plan::CommandPlan;
use super::redis_cluster::{address_for, slot_map};
use super::sentinel::{Endpoint, Service};
use crate::context::CoreContext;
use ringlane_metrics::stats::info::Appearance;
use ringlane_protocol::resp::PortRole;

/// The node as the connection in slot `index` sees it.
pub(super) fn appearance(cx: &mut CoreContext<'_>, index: u32) -> Appearance {
    match cx.clients.at(index).session.port_role() {
        PortRole::Master => Appearance::Master,
        PortRole::Replica => {
            let (master, is_linked) = master_of_replica(cx, index);
            Appearance::Replica { host: master.host, port: master.port, is_linked }
        }
        PortRole::Sentinel => {
            let (service, names) = (Service::for_client(cx, index), cx.node.config.service_names());
            let services = names.filter_map(|name| Some(service.as_ref()?.summary(name)));
            Appearance::Sentinel { services: services.collect() }
        }
    }
}

/// Plans ROLE on a replica port or a Sentinel port.
pub(super) fn plan_role(cx: &mut CoreContext<'_>, index: u32) -> CommandPlan {
    if cx.clients.at(index).session.port_role() == PortRole::Sentinel {
        let names = Vec::from_iter(cx.node.config.service_names());
        return CommandPlan::data(|reply| {
            reply.list(2);
            reply.bytes(b"sentinel");
            reply.list(names.len());
            names.iter().for_each(|name| reply.bytes(name.as_bytes()));
        });
    }
    let (master, is_linked) = master_of_replica(cx, index);
    CommandPlan::data(|reply| {
        reply.list(5);
        reply.bytes(b"slave");
        reply.bytes(master.host.as_bytes());
        reply.integer(master.port.into());
        reply.bytes(if is_linked { "connected" } else { "connect" }.as_bytes());
        reply.integer(0);
    })
}

/// The master of the replica port and true, or this node and false while there is none.
fn master_of_replica(cx: &mut CoreContext<'_>, index: u32) -> (Endpoint, bool) {
    let master = match cx.node.config.has_cluster_replicas() {
        true => slot_map(cx.node, cx.clients.at(index))
            .master_endpoint()
            .map(|(host, port)| Endpoint { host, port }),
        false => Service::for_client(cx, index).map(|service| service.master_address()),
    };
    let (is_linked, connection) = (master.is_some(), cx.clients.at(index));
    let own = || Endpoint::own(cx.node, connection, address_for(cx.node, connection).port());
    (master.unwrap_or_else(own), is_linked)
}
