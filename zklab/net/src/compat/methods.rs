//! Old names of released public methods and constants. Each forwards to the current name.

mod net;
mod probe;

use tokio::sync::oneshot::Receiver;
use zkd_proto::client::SessionState;
use zkd_proto::event::FeedLine;
use zkd_proto::forward;
use zkd_proto::ids::Zxid;
use zkd_proto::record::proto::DataResponse;

use crate::error::LabError;
use crate::net::capture::CaptureReceiver;
use crate::net::dissect::{MessageType, Observation};
use crate::net::emulator::Emulator;
use crate::net::link::LinkFaults;
use crate::net::matrix::LinkMatrix;
use crate::net::{NamespacedNetwork, NetKind};
use crate::probe::feed::FeedReader;
use crate::probe::session::{Session, SessionError};
