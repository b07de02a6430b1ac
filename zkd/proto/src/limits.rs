//! Limits of the protocol between servers, which the lab's packet decoder also needs.

/// Default limit for a packet's payload in bytes: twice Apache's default `jute.maxbuffer`
/// (0xfffff).
pub const DEFAULT_PAYLOAD_MAX: usize = 2 * 0xf_ffff;
