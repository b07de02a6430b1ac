//! Finds the paths in a request, and turns paths and operations into text that is safe to print.

use zkd_proto::jute::{DecodeError, Reader, Record};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::MultiHeader;

use super::Sample;

/// Returns the opcode and the path of each operation of a request that has a path. A multi has
/// several. The list ends early at a malformed operation, or after one of ClickHouse Keeper's.
pub fn operations(op: OpCode, body: &[u8]) -> impl Iterator<Item = (i32, &[u8])> {
    let is_multi = matches!(op, OpCode::Multi | OpCode::MultiRead);
    let mut rest = has_path(op).then(|| Reader::new(body));
    std::iter::from_fn(move || {
        let mut from = rest.take()?;
        if !is_multi {
            return Some((op.code(), path_bytes(&mut from)?));
        }
        let header = MultiHeader::decode(&mut from).ok().filter(|it| !it.done)?;
        let path = path_bytes(&mut from)?;
        let op = OpCode::from_code(header.kind);
        if op.is_some_and(|op| skip_arguments(op, &mut from) == Ok(true)) {
            rest = Some(from);
        }
        Some((header.kind, path))
    })
}

fn has_path(op: OpCode) -> bool {
    !matches!(
        op,
        OpCode::Ping
            | OpCode::SetWatches
            | OpCode::SetWatches2
            | OpCode::WhoAmI
            | OpCode::Reconfig
            | OpCode::CloseSession
    )
}

fn path_bytes<'a>(from: &mut Reader<'a>) -> Option<&'a [u8]> {
    let length = usize::try_from(from.int("path").ok()?).ok()?;
    from.take(length, "path").ok()
}

/// Skips what follows the path in an operation of a multi. Returns false if the layout is unknown.
fn skip_arguments(op: OpCode, from: &mut Reader<'_>) -> Result<bool, DecodeError> {
    let fixed_bytes = match op {
        OpCode::Create | OpCode::Create2 | OpCode::CreateContainer | OpCode::CreateTtl => {
            from.skip("data")?;
            for _ in 0..from.int("acl")? {
                from.int("perms")?;
                from.skip("scheme")?;
                from.skip("id")?;
            }
            if op == OpCode::CreateTtl { 12 } else { 4 }
        }
        OpCode::SetData => {
            from.skip("data")?;
            4
        }
        OpCode::Delete | OpCode::Check => 4,
        OpCode::Exists | OpCode::GetData | OpCode::GetChildren | OpCode::GetChildren2 => 1,
        _ => return Ok(false),
    };
    from.take(fixed_bytes, "arguments").map(|_| true)
}

/// Returns the name of an operation as clients spell it, such as `getData`.
pub fn operation_name(op: OpCode) -> String {
    let mut name = format!("{op:?}");
    name[..1].make_ascii_lowercase();
    name
}

/// Returns a path as printable text. A path that is too long for a sample ends in `...`.
pub fn path_text(path: &[u8]) -> String {
    let kept = &path[..path.len().min(Sample::PATH_BYTES_MAX)];
    let text = printable(&String::from_utf8_lossy(kept));
    if kept.len() < path.len() {
        text + "..."
    } else {
        text
    }
}

/// Escapes control characters and invisible ones, such as those that reverse the writing direction.
/// The result cannot control a terminal or break a line, and a second call does not change it.
#[must_use]
pub fn printable(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        if matches!(c, '\\' | '"' | '\'') {
            out.push(c);
        } else {
            out.extend(c.escape_debug());
        }
    }
    out
}
