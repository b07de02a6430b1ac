//! Old names of released public items, kept so that existing programs still compile.
//!
//! `in_a_b` holds the old names of the module `a::b`, which re-exports them. Do not use these names
//! in new code.

#![doc(hidden)]

mod methods;

pub(crate) mod in_net {
    pub use crate::net::ForwardState as Gate;
    pub use crate::net::NamespacePaths as Door;
    pub use crate::net::NamespacedNetwork as Emulated;
    pub use crate::net::UnconnectedSocket as Way;
    pub mod wire {
        pub use crate::net::dissect::CloseKind as Ending;
        pub use crate::net::dissect::MessageRule as Rule;
        pub use crate::net::dissect::MessageType as Name;
        pub use crate::net::dissect::Observation as Sighting;
        pub use crate::net::dissect::ObservationKind as What;
        pub use crate::net::dissect::REPORT_DELAY_MAX as TOLD_WITHIN;
        pub use crate::net::dissect::VoteState as Claim;
        pub use crate::net::dissect::*;
    }
}

pub(crate) mod in_net_capture {
    pub use crate::net::capture::CaptureBatch as Batch;
    pub use crate::net::capture::CaptureReceiver as Captured;
    pub use crate::net::capture::CapturedPacket as Packet;
    pub use crate::net::capture::Disposition as Passed;
}

pub(crate) mod in_net_emulator {
    pub use crate::net::emulator::LinkTraffic as Traffic;
}

pub(crate) mod in_net_matrix {
    pub use crate::net::matrix::FIRST_NON_NODE_ENDPOINT as GUESTS;
    pub use crate::net::matrix::HOST_CLIENTS_ENDPOINT as CLIENTS;
    pub use crate::net::matrix::LinkMatrix as Matrix;
}

pub(crate) mod in_net_pcapng {
    pub use crate::net::pcapng::PcapngWriter as Writer;
}

pub(crate) mod in_probe {
    pub use crate::probe::ProbeResult as Answer;
    pub use crate::probe::query as ask;
    pub mod client {
        pub use crate::probe::readiness::accepts_session as serves;
        pub use crate::probe::readiness::*;
    }
    pub mod words {
        pub use crate::probe::four_letter::parse_status as answer;
        pub use crate::probe::four_letter::send as ask;
        pub use crate::probe::four_letter::*;
    }
}

pub(crate) mod in_probe_feed {
    pub use crate::probe::feed::FeedReader as Feed;
}

pub(crate) mod in_probe_session {
    pub use crate::probe::session::handshake as greet;
    pub use zkd_proto::client::SessionState as Ticket;
}

pub(crate) mod in_net_link {
    pub use crate::net::link::DEFAULT_QUEUE_BYTES as QUEUE_BYTES;
}

pub(crate) mod in_probe_readiness {
    pub use crate::probe::readiness::first_accepting_session as first_to_serve;
}
