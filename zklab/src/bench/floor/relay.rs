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
use zkd::record::opcode::OpCode;

use super::line::Line;
use super::log::{Log, Ring};
use super::{Orders, STAT, Waits};

const PORT: u64 = u64::MAX;
const BELL: u64 = PORT - 1;
const PARENT: u64 = PORT - 2;

/// Runs a relay with the JSON configuration `config` until standard input is closed. The first line
/// of output is the relay's address or a startup error.
///
/// # Errors
/// Fails if `config` is invalid or on an I/O error.
pub fn relay(orders: &str) -> io::Result<()> {
    let done = Relay::new(serde_json::from_str(orders)?).and_then(Relay::run);
    done.inspect_err(|error| drop(writeln!(io::stdout(), "{error}")))
}

struct Relay {
    orders: Orders,
    epoll: Epoll,
    port: TcpListener,
    /// Connections to the `peers` other relays, followed by those to clients.
    lines: Vec<Line>,
    peers: usize,
    /// Indexes of the connections that may have unsent output.
    touched: Vec<usize>,
    /// Client connection of each pending write, oldest first.
    writers: VecDeque<usize>,
    /// Number and bytes of the client writes received in this event-loop iteration.
    asked: (u64, Vec<u8>),
    log: Log,
    /// Bytes to append to the log, after the `logged` bytes that were already submitted.
    batch: Vec<u8>,
    logged: u64,
    /// Number of durable bytes at each peer. The last element is for this relay.
    durable: Vec<u64>,
    /// Leader only: the uncommitted batches. Each has its end offset in the log, the index in
    /// `durable` of the relay that received it, and its number of writes.
    proposed: VecDeque<(u64, usize, u64)>,
}

impl Relay {
    fn new(orders: Orders) -> io::Result<Self> {
        let epoll = Epoll::new(EpollCreateFlags::empty())?;
        let port = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        socket2::SockRef::from(&port).listen(i32::MAX)?;
        epoll.add(&port, EpollEvent::new(EpollFlags::EPOLLIN, PORT))?;
        epoll.add(io::stdin(), EpollEvent::new(EpollFlags::EPOLLIN, PARENT))?;
        let ring = Ring::new(&orders.dir, orders.durable)?;
        let log = if orders.waits == Waits::Divided {
            let (bell, flags) = (EventFd::new()?, EpollFlags::EPOLLIN | EpollFlags::EPOLLET);
            epoll.add(&bell, EpollEvent::new(flags, BELL))?;
            Log::beside(ring, bell)
        } else {
            Log::Here(ring, 0)
        };
        let mut lines = Vec::new();
        if let Some(leader) = orders.leader {
            lines.push(Line::new(TcpStream::connect(leader)?, &epoll, 0)?);
        }
        writeln!(io::stdout(), "{}", port.local_addr()?)?;
        let peers = orders.leader.map_or(orders.followers, |_| 1);
        Ok(Self {
            orders,
            epoll,
            port,
            lines,
            peers,
            touched: Vec::new(),
            writers: VecDeque::new(),
            asked: (0, Vec::new()),
            log,
            batch: Vec::new(),
            logged: 0,
            durable: vec![0; peers + 1],
            proposed: VecDeque::new(),
        })
    }

    fn run(mut self) -> io::Result<()> {
        let (mut events, mut buffer) = ([EpollEvent::empty(); 512], vec![0; 256 << 10]);
        let timeout = match self.orders.waits {
            Waits::Spinning => EpollTimeout::ZERO,
            Waits::Asleep | Waits::Divided => EpollTimeout::NONE,
        };
        loop {
            let count = self.epoll.wait(&mut events, timeout).unwrap_or(0);
            for event in &events[..count] {
                match event.data() {
                    PARENT => return Ok(()),
                    BELL => {}
                    PORT => {
                        let line = Line::new(self.port.accept()?.0, &self.epoll, self.lines.len())?;
                        self.lines.push(line);
                    }
                    line => self.read(line as usize, &mut buffer),
                }
            }
            match self.orders.leader {
                _ if count == 0 => std::thread::yield_now(),
                None => self.lead()?,
                Some(_) => self.follow()?,
            }
        }
    }

    fn read(&mut self, from: usize, buffer: &mut [u8]) {
        self.lines[from].read(buffer);
        while let Some(frame) = self.lines[from].frame().filter(|frame| frame.len() >= 8) {
            let (count, bytes) = ((&frame[..]).get_u64(), &frame[8..]);
            if from >= self.peers {
                self.on_request(from, &frame);
            } else if self.orders.leader.is_some() {
                self.answer(count);
                self.batch.extend_from_slice(bytes);
            } else if bytes.is_empty() {
                self.durable[from] = count;
            } else {
                self.batch.extend_from_slice(bytes);
                self.propose(from, count);
            }
        }
        self.lines[from].flush();
    }

    fn on_request(&mut self, from: usize, frame: &[u8]) {
        let line = &mut self.lines[from];
        if !std::mem::replace(&mut line.is_greeted, true) {
            // Connect response: length, version, timeout, a nonzero session id and an empty
            // password.
            for word in [20, 0, i32::MAX, 0, 1, 0] {
                line.out.put_i32(word);
            }
            return;
        }
        let mut head = frame;
        let (xid, op) = (head.get_i32(), head.get_i32());
        let is_read = op == OpCode::GetData.code() || op == OpCode::GetChildren.code();
        if is_read && line.owed.is_empty() {
            return line.answer(xid, self.orders.read_bytes);
        }
        line.owed.push_back((xid, is_read));
        if !is_read {
            self.writers.push_back(from);
            self.asked.0 += 1;
            self.asked.1.extend_from_slice(frame);
        }
    }

    fn propose(&mut self, origin: usize, count: u64) {
        let end = self.logged + self.batch.len() as u64;
        self.proposed.push_back((end, origin, count));
    }

    fn lead(&mut self) -> io::Result<()> {
        if let count @ 1.. = std::mem::take(&mut self.asked.0) {
            self.batch.append(&mut self.asked.1);
            self.propose(self.peers, count);
        }
        if !self.batch.is_empty() {
            for follower in 0..self.peers {
                self.lines[follower].tell(0, &self.batch);
                self.touched.push(follower);
            }
            self.logged += self.batch.len() as u64;
            self.commit();
        }
        self.durable[self.peers] = self.log.append(&mut self.batch)?;
        self.commit();
        Ok(())
    }

    fn commit(&mut self) {
        while let Some(&(end, origin, count)) = self.proposed.front()
            && has_majority(&self.durable, end)
        {
            self.proposed.pop_front();
            if origin == self.peers {
                self.answer(count);
            } else {
                self.lines[origin].tell(count, &[]);
                self.touched.push(origin);
            }
        }
        self.flush();
    }

    fn follow(&mut self) -> io::Result<()> {
        if let count @ 1.. = std::mem::take(&mut self.asked.0) {
            self.lines[0].tell(count, &self.asked.1);
            self.lines[0].flush();
            self.asked.1.clear();
        }
        self.flush();
        let durable = self.log.append(&mut self.batch)?;
        if durable > std::mem::replace(&mut self.durable[self.peers], durable) {
            self.lines[0].tell(durable, &[]);
            self.lines[0].flush();
        }
        Ok(())
    }

    /// Responds to the `count` oldest writes of this relay's clients and to the reads queued after
    /// them.
    fn answer(&mut self, count: u64) {
        for client in self.writers.drain(..count as usize) {
            let line = &mut self.lines[client];
            if let Some((xid, _)) = line.owed.pop_front() {
                line.answer(xid, STAT);
            }
            while let Some((xid, _)) = line.owed.pop_front_if(|(_, is_read)| *is_read) {
                line.answer(xid, self.orders.read_bytes);
            }
            self.touched.push(client);
        }
    }

    fn flush(&mut self) {
        for line in self.touched.drain(..) {
            self.lines[line].flush();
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
    fn a_write_waits_for_more_than_half() {
        assert!(has_majority(&[9], 9) && has_majority(&[9, 0, 12], 9));
        assert!(!has_majority(&[8], 9) && !has_majority(&[8, 0, 12], 9));
        assert!(!has_majority(&[9, 9, 0, 0], 9));
    }
}
