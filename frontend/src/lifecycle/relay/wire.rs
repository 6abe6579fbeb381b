//! Conversions between the types of [`tercet_resp::handover`] and the gRPC messages of the relay stream.

use tercet_common::UnixMillis;
use tercet_coordinator::receipts::{Origin, ReceiptLog};
use tercet_proto::frontends as wire;
use tercet_resp::handover::{Arrival, Exposure, Handover, ResumePoint, Subscriptions};
use tercet_session::clients::{Peer, Port};
use tercet_tls::CertifiedNames;

pub(super) fn open(peer: &Peer, standby: String, handover: &Handover) -> wire::Open {
    let (arrival, Origin { id, generation, confirmed, waiting_since }) =
        (handover.arrival(), handover.origin);
    let (id, waiting_since_ms) = (id.to_be_bytes().to_vec().into(), waiting_since.0);
    wire::Open {
        origin: Some(wire::Origin { id, generation, confirmed, waiting_since_ms }),
        ends: arrival.ends.into_iter().map(|end| end as u64).collect(),
        remote: peer.remote.clone(),
        local: peer.local.clone(),
        port: peer.port as u32,
        standby,
        certified_names: names_to_wire(&peer.certified_names),
        is_other_user: peer.is_other_user,
        session: arrival.session,
        subscriptions: to_wire(arrival.subscriptions),
        exposures: arrival.exposures.into_iter().map(|exposure| exposure as u8).collect(),
    }
}

/// Decodes the start of a relayed connection. Returns `None` if its origin is missing or malformed.
pub(super) fn arrival(open: wire::Open) -> Option<(Peer, Arrival)> {
    let wire::Origin { id, generation, confirmed, waiting_since_ms } = open.origin?;
    let (id, waiting_since) = (u128::from_be_bytes(id[..].try_into().ok()?), UnixMillis(waiting_since_ms));
    let arrival = Arrival {
        receipts: ReceiptLog::new(Origin { id, generation, confirmed, waiting_since }),
        ends: open.ends.into_iter().map(|end| end as usize).collect(),
        session: open.session,
        subscriptions: from_wire(open.subscriptions),
        exposures: open.exposures.into_iter().map(Exposure::from_byte).collect(),
    };
    let port = [Port::Data, Port::Sentinel].into_iter().find(|port| *port as u32 == open.port);
    let (port, standby) = (port.unwrap_or_default(), Some(open.standby));
    let certified_names = names_from_wire(open.certified_names);
    let wire::Open { remote, local, is_other_user, .. } = open;
    Some((Peer { remote, local, fd: -1, port, standby, certified_names, is_other_user }, arrival))
}

pub(super) fn names_to_wire(names: &CertifiedNames) -> Option<wire::CertifiedNames> {
    let CertifiedNames { common_name, uris } = names.clone();
    (!names.is_empty()).then_some(wire::CertifiedNames { common_name, uris })
}

pub(super) fn names_from_wire(names: Option<wire::CertifiedNames>) -> CertifiedNames {
    let wire::CertifiedNames { common_name, uris } = names.unwrap_or_default();
    CertifiedNames { common_name, uris }
}

pub(super) fn resume_point_to_wire(resume_point: ResumePoint) -> wire::ResumePoint {
    wire::ResumePoint {
        done: resume_point.done as u64,
        queued: resume_point.queued as u64,
        session: resume_point.session,
        replaces_subscriptions: resume_point.replaces_subscriptions,
        subscriptions: to_wire(resume_point.subscriptions),
    }
}

/// Decodes a resume point from the active frontend. Returns `None` if it claims to cover more input than the `sent`
/// bytes.
pub(super) fn resume_point_from_wire(resume_point: wire::ResumePoint, sent: usize) -> Option<ResumePoint> {
    (resume_point.done.checked_add(resume_point.queued)? <= sent as u64).then(|| ResumePoint {
        done: resume_point.done as usize,
        queued: resume_point.queued as usize,
        session: resume_point.session,
        replaces_subscriptions: resume_point.replaces_subscriptions,
        subscriptions: from_wire(resume_point.subscriptions),
    })
}

fn to_wire(subscriptions: Subscriptions) -> Vec<wire::Subscription> {
    subscriptions.into_iter().map(|(name, kinds)| wire::Subscription { name, kinds }).collect()
}

fn from_wire(subscriptions: Vec<wire::Subscription>) -> Subscriptions {
    subscriptions.into_iter().map(|subscription| (subscription.name, subscription.kinds)).collect()
}
