//! Encoding of the node parameters (*facts*) that the two sides of a link handshake exchange.

use core::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use super::super::affiliation::Affiliation;
use super::{HEAD_BYTES, MESSAGE_BYTES_MAX, Party, noise};
use ringlane_cluster_types::fingerprint::ClusterFingerprint;
use ringlane_cluster_types::identity::{Boot, NodeKey};
use ringlane_cluster_types::link::{ClientEndpoint, NODE_CORE, Peer, VERSION_MIN};
use ringlane_ring::NODE_ID_BYTES_MAX;
use ringlane_types::wire::{CodecError, Reader, Writer};

/// Maximum plausible cores of a node: there is a link to each.
const CORES_MAX: u16 = 1024;

/// Longest facts: see the head of this module.
const FACTS_BYTES_MAX: usize =
    2 + 16 + 1 + 1 + NODE_ID_BYTES_MAX + 8 + 2 + 2 + 8 + 4 + 19 + 2 + 2 + 8 + 2 + 8 + 9;

const _: () = {
    assert!(
        HEAD_BYTES + FACTS_BYTES_MAX + noise::MESSAGE_BYTES <= MESSAGE_BYTES_MAX,
        "any id fits"
    );
    assert!(CORES_MAX < NODE_CORE, "no core has the number of the executor beside them");
};

/// The parameters that the peer sent in its hello or welcome.
#[derive(Debug)]
pub(super) struct PeerHello {
    pub version: u16,
    pub terms: ClusterFingerprint,
    pub keyed: bool,
    pub id: Arc<str>,
    pub boot: Boot,
    pub core: u16,
    pub core_count: u16,
    pub hash_seed: u64,
    pub frame_bytes_max: u32,
    pub clients: ClientEndpoint,
    pub to: NodeKey,
    pub to_core: u16,
    pub pass: u64,
    pub affiliation: Affiliation,
}

/// Encodes the parameters of `party`.
pub(super) fn write_facts(
    party: &Party,
    version: u16,
    core: u16,
    to: Peer,
    pass: u64,
    out: &mut Vec<u8>,
) {
    out.put_u16(version);
    party.terms.write(out);
    out.put_u8(party.key.is_some() as u8);
    out.put_short(party.id.as_bytes());
    out.put_u64(party.boot.0);
    out.put_u16(core);
    out.put_u16(party.core_count);
    out.put_u64(party.hash_seed);
    out.put_u32(party.frame_bytes_max);
    let ClientEndpoint { ip, port, shard_ports, redis_cluster_port } = party.clients;
    // The unspecified address encodes a missing IP, since no host can have it.
    out.put_address((ip.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED)), port).into());
    out.put_u16(shard_ports.unwrap_or(0));
    out.put_u16(redis_cluster_port.unwrap_or(0));
    out.put_u64(to.node.0);
    out.put_u16(to.core);
    out.put_u64(pass);
    if version > VERSION_MIN {
        party.affiliation.write(out);
    }
}

/// Decodes the peer's parameters.
pub(super) fn read_facts(version: u16, reader: &mut Reader<'_>) -> Result<PeerHello, CodecError> {
    let terms = ClusterFingerprint::read(reader)?;
    let keyed = match reader.u8()? {
        0 => false,
        1 => true,
        _ => return Err(CodecError::Unknown),
    };
    let id = reader.text()?;
    if id.len() > NODE_ID_BYTES_MAX {
        return Err(CodecError::Unknown);
    }
    let other = PeerHello {
        version,
        terms,
        keyed,
        id: id.into(),
        boot: Boot(reader.u64()?),
        core: reader.u16()?,
        core_count: reader.u16()?,
        hash_seed: reader.u64()?,
        frame_bytes_max: reader.u32()?,
        clients: read_client_endpoint(reader)?,
        to: NodeKey(reader.u64()?),
        to_core: reader.u16()?,
        pass: reader.u64()?,
        affiliation: match version {
            VERSION_MIN => Affiliation::None,
            _ => Affiliation::read(reader)?,
        },
    };
    if !(1..=CORES_MAX).contains(&other.core_count)
        || (other.core != NODE_CORE && other.core >= other.core_count)
    {
        return Err(CodecError::Unknown);
    }
    Ok(other)
}

fn read_client_endpoint(reader: &mut Reader<'_>) -> Result<ClientEndpoint, CodecError> {
    let (address, base, redis) = (reader.address()?, reader.u16()?, reader.u16()?);
    Ok(ClientEndpoint {
        ip: Some(address.ip()).filter(|ip| !ip.is_unspecified()),
        port: address.port(),
        shard_ports: Some(base).filter(|&base| base != 0),
        redis_cluster_port: Some(redis).filter(|&port| port != 0),
    })
}
