//! gRPC metadata that says which cluster, and which uuid and boot of a worker, a call is meant for.
//!
//! A restarted worker may have lost data, and its replies must not be mistaken for those of the
//! boot that was allowed to vote. So it refuses calls meant for another boot.

use tercet_common::{ClusterIdentity, Secret};
use tonic::Status;
use tonic::metadata::{Ascii, MetadataMap, MetadataValue};

const AUTHORIZATION: &str = "authorization";
const WORKER_UUID: &str = "tercet-worker-uuid";
const BOOT_GENERATION: &str = "tercet-boot-generation";
const CLUSTER_IDENTITY: &str = "tercet-cluster-identity";
const CLONE: &str = "tercet-clone";

/// Adds the worker's uuid and boot generation to a call.
pub fn name_life(metadata: &mut MetadataMap, worker_uuid: &str, boot_generation: u64) {
    for (name, value) in [(WORKER_UUID, worker_uuid), (BOOT_GENERATION, &boot_generation.to_string())] {
        // A real uuid always fits a header. Without the header the worker refuses the call.
        if let Ok(value) = value.parse() {
            metadata.insert(name, value);
        }
    }
}

/// Whether a call is meant for this uuid and boot generation.
pub fn names_life(metadata: &MetadataMap, worker_uuid: &str, boot_generation: u64) -> bool {
    let said = |name: &str| metadata.get(name).and_then(|value| value.to_str().ok());
    said(WORKER_UUID) == Some(worker_uuid) && said(BOOT_GENERATION) == Some(&boot_generation.to_string())
}

/// Adds the identity of the caller's cluster to a call, or says that the caller knows of none yet.
pub fn name_cluster(metadata: &mut MetadataMap, identity: Option<ClusterIdentity>) {
    let value = identity.and_then(|identity| identity.to_string().parse().ok());
    metadata.insert(CLUSTER_IDENTITY, value.unwrap_or(MetadataValue::from_static("unknown")));
}

/// Whether the caller is of a release that knows of identities.
pub fn names_cluster(metadata: &MetadataMap) -> bool {
    metadata.contains_key(CLUSTER_IDENTITY)
}

/// Refuses a call that names another identity than `own`.
pub fn check_cluster(metadata: &MetadataMap, own: Option<ClusterIdentity>) -> Result<(), Status> {
    let named = metadata.get(CLUSTER_IDENTITY).and_then(|value| value.to_str().ok()?.parse().ok());
    match own.zip::<ClusterIdentity>(named) {
        Some((own, named)) if own != named => {
            Err(Status::failed_precondition(format!("this process belongs to cluster {own}, not to {named}")))
        }
        _ => Ok(()),
    }
}

/// The refusal of a heartbeat that tells a worker to stay out for as long as its process runs.
pub fn refuse_as_clone(message: String) -> Status {
    let mut status = Status::already_exists(message);
    status.metadata_mut().insert(CLONE, MetadataValue::from_static("yes"));
    status
}

/// Whether this comes from [`refuse_as_clone`].
pub fn is_refused_as_clone(status: &Status) -> bool {
    status.metadata().contains_key(CLONE)
}

/// A request with the cluster's secret and identity.
pub fn authorize<T>(
    message: T,
    secret: Option<&Secret>,
    cluster: Option<ClusterIdentity>,
) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    name_cluster(request.metadata_mut(), cluster);
    show_secret(request.metadata_mut(), secret);
    request
}

/// Adds the cluster's secret to a call, if there is one.
pub fn show_secret(metadata: &mut MetadataMap, secret: Option<&Secret>) {
    if let Some(mut value) = secret.and_then(|secret| secret.bearer().parse::<MetadataValue<Ascii>>().ok()) {
        value.set_sensitive(true);
        metadata.insert(AUTHORIZATION, value);
    }
}

/// Refuses a call that does not show the cluster's secret, if there is one.
pub fn check_secret(metadata: &MetadataMap, secret: Option<&Secret>) -> Result<(), Status> {
    let Some(secret) = secret else { return Ok(()) };
    match metadata.get(AUTHORIZATION) {
        Some(shown) if secret.accepts(shown.as_encoded_bytes()) => Ok(()),
        Some(_) => Err(Status::unauthenticated("wrong cluster secret")),
        None => Err(Status::unauthenticated("this cluster demands a secret (`authorization: Bearer …`)")),
    }
}
