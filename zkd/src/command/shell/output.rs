//! Output of the shell, in zkCli's formats.
//!
//! Znode data goes unchanged to a file or pipe. On a terminal, control characters are escaped to
//! prevent escape-sequence injection.

use std::fmt::Write as _;
use std::io::{self, IsTerminal, Write};

use zkd::record::data::{Acl, Stat};
use zkd_runtime::status::format_date;

use crate::command::format::{escape_control, perm_letters};

/// Buffered writer for command results on stdout.
///
/// Another thread prints watch events, so stdout is locked for only one write at a time.
pub(super) struct Output {
    buffer: io::BufWriter<io::Stdout>,
    is_terminal: bool,
}

impl Output {
    pub(super) fn new() -> Self {
        Self {
            buffer: io::BufWriter::new(io::stdout()),
            is_terminal: io::stdout().is_terminal(),
        }
    }

    /// Writes a line, escaping control characters.
    pub(super) fn write_escaped_line(&mut self, text: &str) -> io::Result<()> {
        writeln!(self.buffer, "{}", escape_control(text))
    }

    /// Writes text that the shell generated, without escaping.
    pub(super) fn write_unescaped(&mut self, text: &str) -> io::Result<()> {
        self.buffer.write_all(text.as_bytes())
    }

    /// Writes znode data followed by a newline.
    pub(super) fn write_znode_data(&mut self, data: &[u8]) -> io::Result<()> {
        if self.is_terminal {
            self.write_unescaped(&escape_for_terminal(data))?;
        } else {
            self.buffer.write_all(data)?;
        }
        self.write_unescaped("\n")
    }

    /// Writes names in the form `[a, b]`.
    pub(super) fn list(&mut self, names: &[String]) -> io::Result<()> {
        self.write_escaped_line(&format!("[{}]", names.join(", ")))
    }

    pub(super) fn stat(&mut self, stat: &Stat) -> io::Result<()> {
        self.write_unescaped(&stat_text(stat))
    }

    /// Writes an ACL, with two lines per entry.
    pub(super) fn acl(&mut self, acl: &[Acl]) -> io::Result<()> {
        for entry in acl {
            let [scheme, id] =
                [&entry.id.scheme, &entry.id.id].map(|part| part.as_deref().unwrap_or("null"));
            self.write_escaped_line(&format!("'{scheme},'{id}"))?;
            self.write_escaped_line(&format!(": {}", perm_letters(entry.perms)))?;
        }
        Ok(())
    }

    pub(super) fn flush(&mut self) -> io::Result<()> {
        self.buffer.flush()
    }
}

/// Converts data to text for a terminal. Escapes invalid UTF-8 and all control characters except
/// newline and tab.
fn escape_for_terminal(data: &[u8]) -> String {
    let mut text = String::with_capacity(data.len());
    for chunk in data.utf8_chunks() {
        for c in chunk.valid().chars() {
            if c.is_control() && !matches!(c, '\n' | '\t') {
                text.extend(c.escape_default());
            } else {
                text.push(c);
            }
        }
        for byte in chunk.invalid() {
            write!(text, "\\x{byte:02x}").expect("writing to a String cannot fail");
        }
    }
    text
}

fn stat_text(stat: &Stat) -> String {
    format!(
        "cZxid = {:#x}\nctime = {}\nmZxid = {:#x}\nmtime = {}\npZxid = {:#x}\ncversion = {}\ndataVersion = {}\n\
         aclVersion = {}\nephemeralOwner = {:#x}\ndataLength = {}\nnumChildren = {}\n",
        stat.czxid.0,
        format_date(stat.ctime),
        stat.mzxid.0,
        format_date(stat.mtime),
        stat.pzxid.0,
        stat.cversion,
        stat.version,
        stat.aversion,
        stat.ephemeral_owner.0,
        stat.data_length,
        stat.num_children
    )
}

/// Formats a hex dump with 16 bytes per line: offset, hex digits and printable ASCII.
pub(super) fn hex_dump(data: &[u8]) -> String {
    if data.is_empty() {
        return "\n".to_owned();
    }
    let rule = format!("+--------+{}+{}+\n", "-".repeat(49), "-".repeat(16));
    let digits: String = (0..16).map(|digit| format!("  {digit:x}")).collect();
    let mut text = format!(
        "         +{}+\n         |{digits} |\n{rule}",
        "-".repeat(49)
    );
    for (line, bytes) in data.chunks(16).enumerate() {
        let digits: String = bytes.iter().map(|byte| format!(" {byte:02x}")).collect();
        let letter = |byte: &u8| match byte {
            0x20..=0x7e => char::from(*byte),
            _ => '.',
        };
        let letters: String = bytes.iter().map(letter).collect();
        let at = line * 16;
        writeln!(text, "|{at:08x}|{digits:<48} |{letters:<16}|")
            .expect("writing to a String cannot fail");
    }
    text + &rule
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_terminal_control_sequences() {
        let data = b"two\n\tlines \x1b]0;title\x07 \xff \xc3\xa4 \xc2\x9b2J\r";
        let text = "two\n\tlines \\u{1b}]0;title\\u{7} \\xff ä \\u{9b}2J\\r";
        assert_eq!(escape_for_terminal(data), text);
    }

    #[test]
    fn hex_dumps() {
        let expected = "         +-------------------------------------------------+
         |  0  1  2  3  4  5  6  7  8  9  a  b  c  d  e  f |
+--------+-------------------------------------------------+----------------+
|00000000| 68 65 6c 6c 6f 0a 68 65 6c 6c 6f 0a 68 65 6c 6c |hello.hello.hell|
|00000010| 6f ff                                           |o.              |
+--------+-------------------------------------------------+----------------+
";
        assert_eq!(hex_dump(b"hello\nhello\nhello\xff"), expected);
    }
}
