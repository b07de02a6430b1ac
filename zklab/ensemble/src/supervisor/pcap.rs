//! The `pcap` command: streams the packets that pass through the emulator to the client, as a
//! pcapng file.
//!
//! A slow client never blocks the lab. At most one chunk is in flight. Further packets wait in the
//! emulator's queue, and those that do not fit are dropped from the capture and counted.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::time::{Instant, sleep, sleep_until, timeout};
use zklab_base::clock::now_us;
use zklab_base::error::{Exit, LabError};
use zklab_net::links::capture::{CaptureBatch, CaptureReceiver};
use zklab_net::links::matrix::HOST_CLIENTS_ENDPOINT;
use zklab_net::links::pcapng::PcapngWriter;

use super::connection::CommandConnection;
use super::lab::Lab;
use super::protocol::{PcapReport, PcapRequest};
use crate::cluster::Ensemble;
use crate::fault::links::selector::SelectorResolver;

/// Time for which packets are batched before they are sent.
const BATCH_DELAY: Duration = Duration::from_millis(10);
/// Maximum time to wait for the client to accept the last chunk.
const FINAL_SEND_TIMEOUT: Duration = Duration::from_secs(5);

/// Streams the capture in chunks, and then sends a report on its contents.
pub(super) async fn handle(
    lab: &Arc<Lab>,
    request: PcapRequest,
    mut connection: CommandConnection,
) {
    let captured = match start_capture(&lab.ensemble, &request).await {
        Ok(captured) => captured,
        Err(failure) => {
            return connection
                .send_final_response(Err::<PcapReport, _>(failure))
                .await;
        }
    };

    let begin_us = now_us();
    let mut file = PcapStream::new(&lab.ensemble, request.count.unwrap_or(u64::MAX));
    let deadline = request
        .for_ms
        .and_then(|for_ms| Instant::now().checked_add(Duration::from_millis(for_ms)));
    loop {
        if !file.send(&connection).await {
            return;
        }
        if file.has_reached_packet_limit() {
            break;
        }
        tokio::select! {
            () = captured.wait_for_packets() => sleep(BATCH_DELAY).await,
            () = sleep_until_or_forever(deadline) => break,
            () = connection.wait_for_disconnect() => break,
        }
        file.append(&captured);
    }

    file.append(&captured);
    drop(captured);
    file.writer
        .finish_with_statistics(now_us(), &mut file.buffer);

    // Give up on a client that keeps the connection open but has stopped reading.
    let sent = timeout(FINAL_SEND_TIMEOUT, file.send(&connection)).await;
    if sent.is_ok_and(|sent| sent) {
        let report = file.report(&lab.ensemble, begin_us);
        connection.send_final_response(Ok(report)).await;
    }
}

async fn sleep_until_or_forever(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

/// Starts capturing the packets of the requested nodes.
///
/// # Errors
/// Fails if a selector matches no node, or the lab has no emulated links.
async fn start_capture(lab: &Ensemble, request: &PcapRequest) -> Result<CaptureReceiver, LabError> {
    let emulator = lab.net.links().ok_or_else(|| {
        LabError::usage(format!(
            "cannot capture packets in lab {}: its network type is {}, so they do not pass \
             through the emulator",
            lab.spec.name,
            lab.net.kind()
        ))
        .hint("start the lab with `zklab up --net auto`, or use `tcpdump -i lo`")
    })?;
    let names = SelectorResolver::new(lab, &request.nodes).await;
    let mut slots = Vec::new();
    for word in &request.nodes {
        slots.extend(names.slots_matching(word)?);
    }
    Ok(emulator.capture(slots))
}

/// A pcapng file that is being streamed.
#[derive(Debug)]
struct PcapStream {
    writer: PcapngWriter,
    limit: u64,
    /// Encoded bytes that have not been sent yet.
    buffer: Vec<u8>,
    batch: CaptureBatch,
    bytes: u64,
}

impl PcapStream {
    fn new(lab: &Ensemble, limit: u64) -> Self {
        let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH);
        let since_1970_us = since_1970.map_or(0, |since| {
            u64::try_from(since.as_micros())
                .unwrap_or(u64::MAX)
                .saturating_sub(now_us())
        });
        let comment = format!(
            "lab {}; an event of `zklab events` with t_us = T happened at Unix time {} \u{b5}s + T",
            lab.spec.name,
            lab.start_us + since_1970_us
        );

        let mut buffer = Vec::new();
        let mut writer = PcapngWriter::begin(since_1970_us, &comment, &mut buffer);
        let apps = lab.apps.iter().map(|app| app.place);
        let guests = apps.chain([HOST_CLIENTS_ENDPOINT]);
        writer.guests = guests.map(|place| (place, lab.slot_name(place))).collect();

        Self {
            writer,
            limit,
            buffer,
            batch: CaptureBatch::default(),
            bytes: 0,
        }
    }

    fn append(&mut self, captured: &CaptureReceiver) {
        captured.take(&mut self.batch);
        self.writer
            .write(&mut self.batch, self.limit, &mut self.buffer);
    }

    fn has_reached_packet_limit(&self) -> bool {
        self.writer.packets >= self.limit
    }

    /// Sends the buffered bytes. Returns false if the client has disconnected.
    async fn send(&mut self, connection: &CommandConnection) -> bool {
        if self.buffer.is_empty() {
            return true;
        }
        self.bytes += self.buffer.len() as u64;
        match connection
            .send_bytes(std::mem::take(&mut self.buffer))
            .await
        {
            Some(buffer) => {
                self.buffer = buffer;
                true
            }
            None => false,
        }
    }

    fn report(&self, lab: &Ensemble, begin_us: u64) -> PcapReport {
        PcapReport {
            v: 1,
            cmd: "pcap".to_owned(),
            lab: lab.spec.name.clone(),
            packets: self.writer.packets,
            marked: self.writer.marked,
            bytes: self.bytes,
            left_out: self.writer.left_out.values().sum(),
            ms: now_us().saturating_sub(begin_us) / 1000,
            exit: Exit::Ok,
        }
    }
}
