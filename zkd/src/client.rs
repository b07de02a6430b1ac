//! Sans-I/O ZooKeeper client: encodes requests and decodes responses and watch events.
//!
//! [`zkd_proto::client`] describes what the caller must do.

// When rustdoc inlines a module of another crate, it also shows that module's hidden old names.
// The current names are therefore listed.
#[doc(hidden)]
pub use zkd_proto::client::*;
#[doc(inline)]
pub use zkd_proto::client::{
    Client, ClientEvent, ConnectString, FRAME_MAX, FrameDecoder, Response, SaslCredentials,
    SaslExchange, SaslResponse, SessionState, frame, request,
};
