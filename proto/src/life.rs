//! gRPC metadata that says which uuid and boot of a worker a call is meant for.
//!
//! A restarted worker may have lost data, and its replies must not be mistaken for those of the
//! boot that was allowed to vote. So it refuses calls meant for another boot.

use tonic::metadata::MetadataMap;

const WORKER_UUID: &str = "tercet-worker-uuid";
const BOOT_GENERATION: &str = "tercet-boot-generation";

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
