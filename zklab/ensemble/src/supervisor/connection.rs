//! The supervisor's end of a connection from a command: one request, and the frames of its response.

use std::time::Duration;

use serde::Serialize;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{mpsc, oneshot};
use zklab_base::error::{ErrorContext, LabError};
use zklab_base::event::LabEvent;

use super::protocol::{Frame, ProgressMessage, Request};
use crate::cluster::Ensemble;

/// The supervisor's end of a connection from a command.
#[derive(Debug)]
pub(super) struct CommandConnection {
    reader: BufReader<OwnedReadHalf>,
    /// Queue of a separate writer task, so that progress messages never block on a slow terminal.
    pub(super) write_queue: mpsc::UnboundedSender<Outgoing>,
    /// Completes when the writer task has written all frames.
    all_frames_written: oneshot::Receiver<()>,
}

/// Sender of progress messages to a command. Messages are dropped once the command has
/// disconnected.
#[derive(Clone, Debug)]
pub struct ProgressSink(mpsc::UnboundedSender<Outgoing>);

impl ProgressSink {
    /// Sends a progress message ahead of the final response.
    pub fn send(&self, message: ProgressMessage) {
        // Ignore the error: the command may have disconnected.
        let _ = self.0.send(Frame::News(message).into());
    }
}

impl CommandConnection {
    pub(super) fn new(stream: UnixStream) -> Self {
        let (reader, writer) = stream.into_split();
        let (frames, outgoing) = mpsc::unbounded_channel();
        let (done, flushed) = oneshot::channel();
        tokio::spawn(write_frames(writer, outgoing, done));
        Self {
            reader: BufReader::new(reader),
            write_queue: frames,
            all_frames_written: flushed,
        }
    }

    pub(super) fn progress(&self) -> ProgressSink {
        ProgressSink(self.write_queue.clone())
    }

    /// Returns the process id of the command.
    pub(super) fn peer_pid(&self) -> Option<u32> {
        let stream: &UnixStream = self.reader.get_ref().as_ref();
        stream.peer_cred().ok()?.pid()?.try_into().ok()
    }

    /// Reads the request. Returns `None` at end of file, or after responding to an invalid request.
    pub(super) async fn read_request(&mut self) -> Option<Request> {
        let mut line = String::new();
        let count = self.reader.read_line(&mut line).await.unwrap_or(0);
        if count == 0 {
            return None;
        }
        match serde_json::from_str(&line) {
            Ok(request) => Some(request),
            Err(error) => {
                let failure = LabError::usage(format!("invalid request: {error}")).hint(
                    "the lab may have been started by another version of zklab; stop it \
                        with `zklab down`",
                );
                let _ = self.write_queue.send(Frame::Failed(failure).into());
                None
            }
        }
    }

    /// Waits until the command closes its end of the connection.
    pub(super) async fn wait_for_disconnect(&mut self) {
        let mut rest = [0; 64];
        while matches!(self.reader.read(&mut rest).await, Ok(count) if count > 0) {}
    }

    /// Sends the final response and waits up to 1 s for it to be written.
    pub(super) async fn send_final_response<T: Serialize>(self, result: Result<T, LabError>) {
        drop(self.respond_and_keep_reader(result).await);
    }

    /// Like [`Self::send_final_response`], but returns the read half, so that the caller can detect
    /// a disconnect.
    pub(super) async fn respond_and_keep_reader<T: Serialize>(
        self,
        result: Result<T, LabError>,
    ) -> BufReader<OwnedReadHalf> {
        let frame = match result.and_then(|value| {
            serde_json::to_value(value).doing(|| "cannot write the result".to_owned())
        }) {
            Ok(value) => Frame::Done(value),
            Err(failure) => Frame::Failed(failure),
        };
        let Self {
            reader,
            write_queue: frames,
            all_frames_written: flushed,
        } = self;
        let _ = frames.send(frame.into());
        // Stop the writer explicitly, because progress sinks may still hold senders.
        let _ = frames.send(Outgoing::End);
        let _ = tokio::time::timeout(Duration::from_secs(1), flushed).await;
        reader
    }

    /// Runs `work` and sends its result like [`Self::send_final_response`], but cancels it if the
    /// command disconnects.
    pub(super) async fn respond_unless_disconnected<T: Serialize>(
        mut self,
        work: impl Future<Output = Result<T, LabError>>,
    ) {
        let done = tokio::select! {
            done = work => done,
            () = self.wait_for_disconnect() => return,
        };
        self.send_final_response(done).await;
    }

    /// Sends raw bytes and waits until they are written. Returns the emptied buffer, or `None` if
    /// the command has disconnected.
    pub(super) async fn send_bytes(&self, bytes: Vec<u8>) -> Option<Vec<u8>> {
        let (sender, written) = oneshot::channel();
        self.write_queue.send(Outgoing::Bytes(bytes, sender)).ok()?;
        let mut buffer = written.await.ok()?;
        buffer.clear();
        Some(buffer)
    }

    /// Sends the events after the one numbered `last_seq`.
    pub(super) async fn stream_events(
        mut self,
        ensemble: &Ensemble,
        mut last_seq: u64,
        follow: bool,
    ) {
        let mut changes = ensemble.event_log.subscribe();
        loop {
            changes.mark_unchanged();
            for event in ensemble.event_log.after(last_seq) {
                last_seq = event.seq;
                if self.write_queue.send(Frame::Event(event).into()).is_err() {
                    return;
                }
            }
            if !follow {
                return self.send_final_response(Ok(last_seq)).await;
            }
            tokio::select! {
                changed = changes.changed() => if changed.is_err() { return },
                () = self.wait_for_disconnect() => return,
            }
        }
    }

    /// Sends these events, and then their number as the final response.
    pub(super) async fn send_events(self, events: Vec<LabEvent>) {
        let count = events.len();
        for event in events {
            if self.write_queue.send(Frame::Event(event).into()).is_err() {
                return;
            }
        }
        self.send_final_response(Ok(count)).await;
    }
}

/// Item in a connection's write queue.
#[derive(Debug)]
pub(super) enum Outgoing {
    /// A frame, written as one JSON line.
    Frame(Box<Frame>),
    /// Raw bytes, preceded by a line with their length. The buffer is returned through the channel
    /// once it is written.
    Bytes(Vec<u8>, oneshot::Sender<Vec<u8>>),
    /// Stops the writer task.
    End,
}

impl From<Frame> for Outgoing {
    fn from(frame: Frame) -> Self {
        Self::Frame(Box::new(frame))
    }
}

async fn write_frames(
    mut writer: OwnedWriteHalf,
    mut frames: mpsc::UnboundedReceiver<Outgoing>,
    done: oneshot::Sender<()>,
) {
    while let Some(outgoing) = frames.recv().await {
        let (frame, bytes) = match outgoing {
            Outgoing::Frame(frame) => (*frame, None),
            Outgoing::Bytes(bytes, written) => (Frame::Bytes(bytes.len()), Some((bytes, written))),
            Outgoing::End => break,
        };

        let Ok(mut line) = serde_json::to_vec(&frame) else {
            continue;
        };
        line.push(b'\n');
        if writer.write_all(&line).await.is_err() {
            break;
        }

        if let Some((bytes, written)) = bytes {
            if writer.write_all(&bytes).await.is_err() {
                break;
            }
            // Ignore the error: the sending task may have been cancelled.
            let _ = written.send(bytes);
        }
    }

    // Ignore the error: no task may be waiting for the flush.
    let _ = done.send(());
}
