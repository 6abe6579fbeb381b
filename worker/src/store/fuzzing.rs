//! The stored formats, for the fuzz target `codec` alone.

use super::codec;

/// Decodes a stored vector clock and encodes it again. Returns `None` if the bytes are damaged.
pub fn rewrite_clock(bytes: &[u8]) -> Option<Vec<u8>> {
    codec::decode_clock(bytes).ok().map(|clock| codec::encode_clock(&clock))
}

/// Decodes a journal row's advances and encodes them again. Returns `None` if the bytes are damaged.
pub fn rewrite_advances(bytes: &[u8]) -> Option<Vec<u8>> {
    codec::decode_advances(bytes).ok().map(|advances| codec::encode_advances(&advances))
}
