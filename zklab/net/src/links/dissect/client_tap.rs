//! Reassembles the connections that applications open to the servers, for the [`WaitMeter`].

use std::sync::Arc;

use hashbrown::HashMap;
use zklab_base::id::NodeId;

use super::decoder::FlowKey;
use super::reassembly::{Reassembler, SegmentOrder, seq_diff};
use super::segment::{ACK, FIN, RST, SYN, Segment};
use crate::links::matrix::{FIRST_NON_NODE_ENDPOINT, HOST_CLIENTS_ENDPOINT};
use crate::links::waits::{MeteredConnection, WaitMeter};

#[derive(Debug)]
struct ClientConnection {
    metered: MeteredConnection,
    /// The sequence number of the client's SYN.
    first_seq: u32,
    requests: Reassembler,
    responses: Reassembler,
}

/// The open connections of all clients inside the lab, by their direction to the server.
#[derive(Debug)]
pub(in crate::links) struct ClientTap {
    meter: Arc<WaitMeter>,
    connections: HashMap<FlowKey, ClientConnection>,
}

impl ClientTap {
    pub(in crate::links) fn new(meter: Arc<WaitMeter>) -> Self {
        Self {
            meter,
            connections: HashMap::new(),
        }
    }

    /// Inspects a frame before it enters its link.
    pub(in crate::links) fn on_sent(&mut self, from: usize, to: usize, frame: &[u8]) {
        // The port forwarder measures the host's clients, whose bytes it can hold back.
        if from == HOST_CLIENTS_ENDPOINT || to >= FIRST_NON_NODE_ENDPOINT {
            return;
        }
        let Some(segment) = Segment::parse_tcp(frame).filter(|tcp| !tcp.is_between_servers())
        else {
            return;
        };

        let key = FlowKey::new(from, to, &segment);
        if segment.has(SYN) && !segment.has(ACK) {
            return self.open(key, segment.seq, from, NodeId::from_index(to));
        }
        let Some(connection) = self.connections.get_mut(&key) else {
            return;
        };

        let is_followed = feed(&mut connection.requests, &segment, frame, |bytes| {
            connection.metered.on_sent(bytes);
        });
        let has_ended = segment.has(FIN) || segment.has(RST);
        if has_ended {
            connection.metered.on_client_closed();
        }
        self.finish(key, is_followed, has_ended);
    }

    /// Inspects a frame that has crossed its link.
    pub(in crate::links) fn on_delivered(&mut self, from: usize, to: usize, frame: &[u8]) {
        if self.connections.is_empty() {
            return;
        }
        let Some(segment) = Segment::parse_tcp(frame) else {
            return;
        };
        let key = FlowKey::new(from, to, &segment).reversed();
        let connection = self.connections.get_mut(&key);
        // The client discards a corrupt segment.
        let Some(connection) = connection.filter(|_| segment.has_valid_checksum(frame)) else {
            return;
        };

        let responses = &mut connection.responses;
        if segment.has(SYN) && responses.next_seq().is_none() {
            responses.rewind(segment.seq.wrapping_add(1));
            connection.metered.on_established();
        }
        let is_followed = feed(responses, &segment, frame, |bytes| {
            connection.metered.on_received(bytes);
        });

        // A FIN that has overtaken data does not end the connection. The client's own one then does.
        let has_all =
            (responses.next_seq()).is_some_and(|next| seq_diff(next, segment.end_seq()) >= 0);
        if segment.has(FIN) && has_all {
            connection.metered.on_server_closed();
        }
        self.finish(key, is_followed, segment.has(RST));
    }

    fn open(&mut self, key: FlowKey, first_seq: u32, from: usize, node: NodeId) {
        let known = self.connections.get(&key);
        if known.is_some_and(|connection| connection.first_seq == first_seq) {
            return;
        }

        let ports = [key.from_port, key.to_port];
        if let Some(metered) = self.meter.open_inside((from, ports), node) {
            let connection = ClientConnection {
                metered,
                first_seq,
                requests: Reassembler::starting_at(first_seq.wrapping_add(1)),
                responses: Reassembler::default(),
            };
            self.connections.insert(key, connection);
        }
    }

    /// Removes a connection that has ended, or whose bytes can no longer be followed.
    fn finish(&mut self, key: FlowKey, is_followed: bool, has_ended: bool) {
        if (has_ended || !is_followed)
            && let Some(connection) = self.connections.remove(&key)
            && !is_followed
        {
            connection.metered.abandon();
        }
    }
}

/// Passes the bytes that a segment makes contiguous to `consume`. Returns false if bytes are lost.
fn feed(
    stream: &mut Reassembler,
    segment: &Segment,
    frame: &[u8],
    consume: impl Fn(&[u8]),
) -> bool {
    let payload = segment.payload(frame);
    if payload.is_empty() {
        return true;
    }

    match stream.offer(segment.seq, payload) {
        SegmentOrder::InOrder(skipped) => consume(&payload[skipped..]),
        SegmentOrder::Duplicate | SegmentOrder::Buffered => {}
        SegmentOrder::GapSkipped => return false,
    }
    while let Some(bytes) = stream.pop_buffered() {
        consume(&bytes);
    }
    true
}
