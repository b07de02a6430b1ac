//! Probes servers in read-only mode. Such a server must serve reads, forward no request, and close
//! the connection once there is a leader again.

use std::sync::Arc;

use bytes::BytesMut;
use zkd_proto::client::{self, FrameDecoder, SessionState};
use zkd_proto::error::ErrorCode;
use zkd_proto::ids::{ConnId, ServerId, Xid};
use zkd_proto::jute::{Reader, Record};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::{ConnectRequest, ReplyHeader};
use zkd_proto::time::Now;

use crate::Violation;
use crate::server::{ConnWaker, Process};
use crate::world::World;

/// The requests of a probe, each with its expected result code.
const PROBE_REQUESTS: [(OpCode, ErrorCode); 3] = [
    (OpCode::Delete, ErrorCode::NotReadOnly),
    (OpCode::Sync, ErrorCode::NotReadOnly),
    (OpCode::Exists, ErrorCode::Ok),
];

impl World {
    /// Closes a server's previous probe connection, and opens a new one if the server is read-only.
    pub(crate) fn probe_read_only(&mut self, id: ServerId) {
        let (conn, now) = (self.next_conn_id(), self.now_at(id));
        let Some(process) = &mut self.server(id).process else {
            return;
        };
        let is_read_only = process.zk.is_read_only();
        let mut result = process.close_probe();
        if is_read_only {
            result = result.and(process.open_probe(conn, now));
            self.checks.coverage.read_only_visits += 1;
        }
        if let Err(problem) = result {
            self.checks.on_client_violation(Violation {
                rule: "ReadOnly",
                evidence: format!("server {id} {problem}"),
            });
        }
    }
}

impl Process {
    fn close_probe(&mut self) -> Result<(), String> {
        let Some(probe) = self.read_only_probe.take() else {
            return Ok(());
        };
        let is_closed = probe.take_output(&mut Vec::new()).close;
        self.zk.unregister_connection(probe.id());
        if self.zk.is_tree_committed() && !is_closed {
            return Err("has a leader, and keeps a read-only session".to_owned());
        }
        Ok(())
    }

    fn open_probe(&mut self, conn: ConnId, now: Now) -> Result<(), String> {
        let wakes = Arc::default();
        let waker = Arc::new(ConnWaker { conn, wakes });
        let opened = self
            .zk
            .register_connection(conn, [10, 0, 1, 2].into(), waker, now.instant);
        let probe = self
            .read_only_probe
            .insert(opened.map_err(|why| why.to_string())?);

        let hello = ConnectRequest {
            read_only: Some(true),
            ..SessionState::default().request(40_000)
        };
        let mut submits = Vec::new();
        let mut send = |bytes: Vec<u8>| {
            let mut input = BytesMut::from(&bytes[..]);
            probe.on_bytes(&self.zk, &mut input, now, &mut submits);
            let mut output = Vec::new();
            let mut frames = FrameDecoder::default();
            probe.take_output(&mut output);
            frames.push(&output);
            frames.take_frame().ok().flatten()
        };

        send(client::frame(|out| hello.encode(out))).ok_or("does not grant a read-only session")?;
        for (op, expected) in PROBE_REQUESTS {
            let response = send(client::request(Xid(1), op, |out| {
                out.string("/");
                out.int(0);
            }));
            let header =
                response.and_then(|frame| ReplyHeader::decode(&mut Reader::new(&frame)).ok());
            if header.is_none_or(|header| header.err != expected.code()) {
                return Err(format!(
                    "has no quorum, and responds to {op:?} with {header:?}"
                ));
            }
        }

        match submits.len() {
            0 => Ok(()),
            count => Err(format!("has no quorum, but forwards {count} requests")),
        }
    }
}
