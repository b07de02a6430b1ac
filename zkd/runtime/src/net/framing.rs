//! Finds the ends of length-prefixed messages in a stream that arrives in arbitrary pieces.

/// Position in a stream of messages, each of which starts with its length in 4 bytes.
#[derive(Debug, Default)]
pub(super) struct MessageCursor {
    /// Number of bytes of the current message's length that have been passed.
    prefix_bytes: usize,
    /// The length as far as it is known, and then the number of bytes that remain.
    remaining: usize,
}

impl MessageCursor {
    /// Advances over `bytes` up to the end of the current message, and returns the number of bytes
    /// passed.
    pub(super) fn advance(&mut self, bytes: &[u8]) -> usize {
        let prefix = &bytes[..bytes.len().min(size_of::<i32>() - self.prefix_bytes)];
        for byte in prefix {
            self.remaining = self.remaining << 8 | usize::from(*byte);
        }
        self.prefix_bytes += prefix.len();
        let body = self.remaining.min(bytes.len() - prefix.len());
        self.remaining -= body;
        if self.prefix_bytes == size_of::<i32>() && self.remaining == 0 {
            self.prefix_bytes = 0;
        }
        prefix.len() + body
    }
}

#[cfg(test)]
mod tests {
    use zkd_proto::prng::Prng;

    use super::*;

    #[test]
    fn stops_at_every_end_of_a_message_wherever_the_pieces_end() {
        for seed in 0..200 {
            let mut prng = Prng::new(seed);
            let (mut stream, mut ends) = (Vec::new(), Vec::new());
            for _ in 0..20 {
                let max = *prng.pick(&[2, 600]);
                let len = prng.between(0, max) as usize;
                stream.extend((len as u32).to_be_bytes());
                stream.resize(stream.len() + len, 0xff);
                ends.push(stream.len());
            }
            let (mut cursor, mut position) = (MessageCursor::default(), 0);
            while position < stream.len() {
                let max = *prng.pick(&[3, 900]);
                let piece_end = stream.len().min(position + prng.between(1, max) as usize);
                let message_end = *ends.iter().find(|end| **end > position).unwrap();
                position += cursor.advance(&stream[position..piece_end]);
                assert_eq!(position, piece_end.min(message_end), "seed {seed}");
            }
        }
    }
}
