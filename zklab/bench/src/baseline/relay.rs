//! One relay process. It parses only a request's length, xid and opcode, and responds to reads with
//! zeros.
//!
//! A write goes to the leader and from there to all followers, and every relay fsyncs it. Once a
//! majority has done so, the relay that received the write responds. The other relays get no commit
//! message, because there is no data tree to update.
//!
//! A frame between relays consists of a count and a payload:
//! - To the leader: a number of writes and their bytes or, with an empty payload, the number of
//!   durable bytes.
//! - From the leader: the number of this follower's writes that were newly committed, and bytes to
//!   fsync.

use std::collections::VecDeque;
use std::io::{self, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};

use bytes::{Buf as _, BufMut as _};
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use nix::sys::eventfd::EventFd;
use zkd_proto::record::opcode::OpCode;

use super::connection::Connection;
use super::log::{LogWriter, RingFile};
use super::{RelayConfig, STAT_BYTES, WaitMode};

const LISTENER_TOKEN: u64 = u64::MAX;
const LOG_WRITER_TOKEN: u64 = LISTENER_TOKEN - 1;
const STDIN_TOKEN: u64 = LISTENER_TOKEN - 2;

/// Runs a relay with the JSON configuration `config` until standard input is closed. The first line
/// of output is the relay's address or a startup error.
///
/// # Errors
/// Fails if `config` is invalid or on an I/O error.
pub fn relay(config: &str) -> io::Result<()> {
    let done = Relay::new(serde_json::from_str(config)?).and_then(Relay::run);
    done.inspect_err(|error| drop(writeln!(io::stdout(), "{error}")))
}

/// Batch of writes that the leader has proposed.
#[derive(Clone, Copy, Debug)]
struct ProposedBatch {
    /// End offset in the log.
    end: u64,
    /// Index in `durable_bytes_by_relay` of the relay that received the writes.
    origin: usize,
    /// Number of writes.
    count: u64,
}

struct Relay {
    config: RelayConfig,
    epoll: Epoll,
    listener: TcpListener,
    /// Connections to the `peers` other relays, followed by those to clients.
    connections: Vec<Connection>,
    peers: usize,
    /// Indexes of the connections that may have unsent output.
    unflushed: Vec<usize>,
    /// Client connection of each pending write, oldest first.
    pending_write_clients: VecDeque<usize>,
    /// Number and bytes of the client writes received in this event-loop iteration.
    new_writes: (u64, Vec<u8>),
    log: LogWriter,
    /// Bytes to append to the log, after the `logged_bytes` bytes that were already submitted.
    batch: Vec<u8>,
    logged_bytes: u64,
    /// Number of durable bytes at each peer. The last element is for this relay.
    durable_bytes_by_relay: Vec<u64>,
    /// Leader only: the uncommitted batches.
    uncommitted_batches: VecDeque<ProposedBatch>,
}

impl Relay {
    fn new(config: RelayConfig) -> io::Result<Self> {
        let epoll = Epoll::new(EpollCreateFlags::empty())?;
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        socket2::SockRef::from(&listener).listen(i32::MAX)?;
        epoll.add(
            &listener,
            EpollEvent::new(EpollFlags::EPOLLIN, LISTENER_TOKEN),
        )?;
        epoll.add(
            io::stdin(),
            EpollEvent::new(EpollFlags::EPOLLIN, STDIN_TOKEN),
        )?;

        let ring = RingFile::new(&config.dir, config.durable)?;
        let log = if config.waits == WaitMode::Divided {
            let notifier = EventFd::new()?;
            let flags = EpollFlags::EPOLLIN | EpollFlags::EPOLLET;
            epoll.add(&notifier, EpollEvent::new(flags, LOG_WRITER_TOKEN))?;
            LogWriter::spawn(ring, notifier)
        } else {
            LogWriter::Inline(ring, 0)
        };

        // Connect before printing the address: the leader treats its first connections as
        // followers, so they must precede all clients.
        let mut connections = Vec::new();
        if let Some(leader) = config.leader {
            connections.push(Connection::new(TcpStream::connect(leader)?, &epoll, 0)?);
        }
        writeln!(io::stdout(), "{}", listener.local_addr()?)?;

        let peers = config.leader.map_or(config.followers, |_| 1);
        Ok(Self {
            config,
            epoll,
            listener,
            connections,
            peers,
            unflushed: Vec::new(),
            pending_write_clients: VecDeque::new(),
            new_writes: (0, Vec::new()),
            log,
            batch: Vec::new(),
            logged_bytes: 0,
            durable_bytes_by_relay: vec![0; peers + 1],
            uncommitted_batches: VecDeque::new(),
        })
    }

    fn run(mut self) -> io::Result<()> {
        let mut events = [EpollEvent::empty(); 512];
        let mut buffer = vec![0; 256 << 10];
        let timeout = match self.config.waits {
            WaitMode::Spinning => EpollTimeout::ZERO,
            WaitMode::Asleep | WaitMode::Divided => EpollTimeout::NONE,
        };

        loop {
            let count = self.epoll.wait(&mut events, timeout).unwrap_or(0);
            for event in &events[..count] {
                match event.data() {
                    STDIN_TOKEN => return Ok(()),
                    LOG_WRITER_TOKEN => {}
                    LISTENER_TOKEN => {
                        let (stream, _) = self.listener.accept()?;
                        let index = self.connections.len();
                        let connection = Connection::new(stream, &self.epoll, index)?;
                        self.connections.push(connection);
                    }
                    index => self.read(index as usize, &mut buffer),
                }
            }

            if count == 0 {
                std::thread::yield_now();
            } else if self.config.leader.is_none() {
                self.run_leader_iteration()?;
            } else {
                self.run_follower_iteration()?;
            }
        }
    }

    fn read(&mut self, from: usize, buffer: &mut [u8]) {
        self.connections[from].read(buffer);
        while let Some(frame) = self.connections[from]
            .next_frame()
            .filter(|frame| frame.len() >= 8)
        {
            let (count, bytes) = ((&frame[..]).get_u64(), &frame[8..]);
            if from >= self.peers {
                self.on_request(from, &frame);
            } else if self.config.leader.is_some() {
                self.respond_to_oldest_writes(count);
                self.batch.extend_from_slice(bytes);
            } else if bytes.is_empty() {
                self.durable_bytes_by_relay[from] = count;
            } else {
                self.batch.extend_from_slice(bytes);
                self.propose(from, count);
            }
        }
        self.connections[from].flush();
    }

    fn on_request(&mut self, from: usize, frame: &[u8]) {
        let connection = &mut self.connections[from];
        if !connection.has_session {
            connection.has_session = true;
            // Connect response: length, version, timeout, a nonzero session id and an empty
            // password.
            for word in [20, 0, i32::MAX, 0, 1, 0] {
                connection.out.put_i32(word);
            }
            return;
        }

        let mut head = frame;
        let xid = head.get_i32();
        let op = head.get_i32();
        let is_read = op == OpCode::GetData.code() || op == OpCode::GetChildren.code();
        if is_read && connection.pending_xids_and_is_read.is_empty() {
            return connection.send_response(xid, self.config.read_bytes);
        }

        // Responses keep the order of the requests, so a read waits for earlier writes.
        connection
            .pending_xids_and_is_read
            .push_back((xid, is_read));
        if !is_read {
            self.pending_write_clients.push_back(from);
            self.new_writes.0 += 1;
            self.new_writes.1.extend_from_slice(frame);
        }
    }

    fn propose(&mut self, origin: usize, count: u64) {
        let end = self.logged_bytes + self.batch.len() as u64;
        self.uncommitted_batches
            .push_back(ProposedBatch { end, origin, count });
    }

    fn run_leader_iteration(&mut self) -> io::Result<()> {
        if let count @ 1.. = std::mem::take(&mut self.new_writes.0) {
            self.batch.append(&mut self.new_writes.1);
            self.propose(self.peers, count);
        }
        if !self.batch.is_empty() {
            for follower in 0..self.peers {
                self.connections[follower].send_to_peer(0, &self.batch);
                self.unflushed.push(follower);
            }
            self.logged_bytes += self.batch.len() as u64;
            self.respond_to_committed();
        }
        self.durable_bytes_by_relay[self.peers] = self.log.append(&mut self.batch)?;
        self.respond_to_committed();
        Ok(())
    }

    fn respond_to_committed(&mut self) {
        while let Some(&ProposedBatch { end, origin, count }) = self.uncommitted_batches.front()
            && has_majority(&self.durable_bytes_by_relay, end)
        {
            self.uncommitted_batches.pop_front();
            if origin == self.peers {
                self.respond_to_oldest_writes(count);
            } else {
                self.connections[origin].send_to_peer(count, &[]);
                self.unflushed.push(origin);
            }
        }
        self.flush();
    }

    fn run_follower_iteration(&mut self) -> io::Result<()> {
        if let count @ 1.. = std::mem::take(&mut self.new_writes.0) {
            self.connections[0].send_to_peer(count, &self.new_writes.1);
            self.connections[0].flush();
            self.new_writes.1.clear();
        }
        self.flush();
        let durable = self.log.append(&mut self.batch)?;
        if durable > std::mem::replace(&mut self.durable_bytes_by_relay[self.peers], durable) {
            self.connections[0].send_to_peer(durable, &[]);
            self.connections[0].flush();
        }
        Ok(())
    }

    /// Responds to the `count` oldest writes of this relay's clients and to the reads queued after
    /// them.
    fn respond_to_oldest_writes(&mut self, count: u64) {
        for client in self.pending_write_clients.drain(..count as usize) {
            let line = &mut self.connections[client];
            if let Some((xid, _)) = line.pending_xids_and_is_read.pop_front() {
                line.send_response(xid, STAT_BYTES);
            }
            while let Some((xid, _)) = line
                .pending_xids_and_is_read
                .pop_front_if(|(_, is_read)| *is_read)
            {
                line.send_response(xid, self.config.read_bytes);
            }
            self.unflushed.push(client);
        }
    }

    fn flush(&mut self) {
        for line in self.unflushed.drain(..) {
            self.connections[line].flush();
        }
    }
}

fn has_majority(durable: &[u64], end: u64) -> bool {
    2 * durable.iter().filter(|bytes| **bytes >= end).count() > durable.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_needs_strict_majority() {
        assert!(has_majority(&[9], 9) && has_majority(&[9, 0, 12], 9));
        assert!(!has_majority(&[8], 9) && !has_majority(&[8, 0, 12], 9));
        assert!(!has_majority(&[9, 9, 0, 0], 9));
    }
}
