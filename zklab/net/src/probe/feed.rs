//! zkd's event feed: JSON lines on a pipe.

use std::fs::File;
use std::io::{ErrorKind, Read};

use tokio::net::unix::pipe;
use zkd_proto::event::FeedLine;
use zkd_proto::log;

/// Maximum length of a line, in bytes. Longer lines are discarded.
const LINE_MAX: usize = 1 << 16;

/// Reader of one server's event feed.
#[derive(Debug)]
pub struct FeedReader {
    pipe: pipe::Receiver,
    lines: LineBuffer,
}

impl FeedReader {
    /// Creates a reader for the pipe.
    #[must_use]
    pub fn new(pipe: pipe::Receiver) -> Self {
        Self {
            pipe,
            lines: LineBuffer::default(),
        }
    }

    /// Returns the next event, or `None` once the server has closed the feed. Unknown lines, such
    /// as those of a newer server, are skipped. This method is cancel safe.
    pub async fn next(&mut self) -> Option<FeedLine> {
        let mut chunk = [0; 4096];
        loop {
            if let Some(line) = self.lines.next() {
                return Some(line);
            }
            self.pipe.readable().await.ok()?;
            match self.pipe.try_read(&mut chunk) {
                Ok(0) => return None,
                Ok(count) => self.lines.push(&chunk[..count]),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(_) => return None,
            }
        }
    }

    /// Returns the remaining events of a server that has exited, and closes the feed.
    ///
    /// Does not wait for end of file: all the events are already in the pipe, and other processes
    /// may keep its write end open.
    #[must_use]
    pub fn drain(self) -> Vec<FeedLine> {
        let mut lines = self.lines;
        // Read the descriptor directly, because tokio may not have noticed yet that it is readable.
        if let Ok(pipe) = self.pipe.into_nonblocking_fd() {
            let mut pipe = File::from(pipe);
            let mut chunk = [0; 4096];
            while let Ok(count @ 1..) = pipe.read(&mut chunk) {
                lines.push(&chunk[..count]);
            }
        }
        lines.collect()
    }
}

/// Buffer that splits the feed's bytes into lines and parses them as events.
#[derive(Debug, Default)]
struct LineBuffer {
    bytes: Vec<u8>,
    /// Number of leading bytes that have been consumed.
    consumed: usize,
}

impl LineBuffer {
    fn push(&mut self, chunk: &[u8]) {
        self.bytes.drain(..self.consumed);
        self.consumed = 0;
        if self.bytes.len() > LINE_MAX {
            log::warn!("unterminated line in the event feed");
            self.bytes.clear();
        }
        self.bytes.extend_from_slice(chunk);
    }
}

impl Iterator for LineBuffer {
    type Item = FeedLine;

    fn next(&mut self) -> Option<FeedLine> {
        loop {
            let rest = &self.bytes[self.consumed..];
            let length = rest.iter().position(|byte| *byte == b'\n')?;
            let line = &rest[..length];
            self.consumed += length + 1;
            match serde_json::from_slice(line) {
                Ok(line) => return Some(line),
                Err(error) => {
                    let line = String::from_utf8_lossy(line);
                    log::warn!(%error, %line, "invalid line in the event feed");
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    fn pipe() -> (FeedReader, File) {
        let (read, write) = nix::unistd::pipe().unwrap();
        let feed = FeedReader::new(pipe::Receiver::from_owned_fd(read).unwrap());
        (feed, File::from(write))
    }

    fn line(t_us: u64) -> String {
        format!("{{\"v\":1,\"t_us\":{t_us},\"sid\":1,\"event\":\"established\",\"epoch\":3}}\n")
    }

    #[tokio::test]
    async fn joins_split_lines_and_skips_invalid_ones() {
        let (mut feed, mut server) = pipe();
        let (first, second) = (line(1), line(2));
        let (head, tail) = second.split_at(20);
        write!(server, "{first}what?\n{head}").unwrap();
        assert_eq!(feed.next().await.unwrap().t_us, 1);
        let end = async {
            tokio::task::yield_now().await;
            server.write_all(tail.as_bytes()).unwrap();
            drop(server);
        };
        let (event, ()) = tokio::join!(feed.next(), end);
        assert_eq!(event.unwrap().t_us, 2);
        assert_eq!(feed.next().await, None);
    }

    #[tokio::test]
    async fn drain_does_not_wait_for_other_writers() {
        let (mut feed, mut server) = pipe();
        write!(server, "{}{}", line(1), line(2)).unwrap();
        assert_eq!(feed.next().await.unwrap().t_us, 1);
        write!(server, "{}{}", line(3), &line(4)[..9]).unwrap();
        let rest: Vec<u64> = feed.drain().into_iter().map(|line| line.t_us).collect();
        assert_eq!(rest, [2, 3]);
        // A child that another test is spawning shares the read end until its `exec`.
        let is_closed = (0..10_000).any(|_| {
            std::thread::sleep(std::time::Duration::from_millis(1));
            server.write_all(b"x").is_err()
        });
        assert!(is_closed, "the read end is still open");
    }

    #[test]
    fn overlong_line_is_discarded() {
        let mut lines = LineBuffer::default();
        for _ in 0..=LINE_MAX / 1000 + 1 {
            lines.push(&[b'x'; 1000]);
            assert_eq!(lines.next(), None);
            assert!(lines.bytes.len() <= LINE_MAX + 1000);
        }
        lines.push(b"\n");
        lines.push(line(7).as_bytes());
        assert_eq!(lines.next().map(|line| line.t_us), Some(7));
    }
}
