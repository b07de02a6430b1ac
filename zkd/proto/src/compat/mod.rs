//! Old names of released public items, kept so that existing programs still compile.
//!
//! `in_a_b` holds the old names of the module `a::b`, which re-exports them. Do not use these names
//! in new code.

#![doc(hidden)]

mod methods;

pub(crate) mod in_sasl_digest_md5 {
    pub use crate::sasl::digest_md5::DigestResponse as Answer;
    pub use crate::sasl::digest_md5::compute_client_response as answer;
}

pub(crate) mod in_client {
    pub use crate::client::ClientEvent as Arrival;
    pub use crate::client::FrameDecoder as Frames;
    pub use crate::client::Response as Answer;
    pub use crate::client::SaslCredentials as Login;
    pub use crate::client::SessionState as Ticket;
}
