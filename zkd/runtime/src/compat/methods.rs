//! Old names of released public methods and constants. Each forwards to the current name.

mod runtime;
mod status;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;

use zkd_proto::forward;

use crate::config::{FourLetterWord, TlsSettings};
use crate::metrics::Metrics;
use crate::runtime::{LocalTlsClient, SecureStream, TlsClient};
use crate::status::{ProcessStatus, PrometheusExporter, Status, StatusQuery};
