//! Decodes client protocol frames into trace records.
//!
//! Every function takes a whole frame, including its length prefix. A malformed frame leaves the
//! remaining fields of the record unset, and the server decides what to do with it.

use std::net::SocketAddr;

use zkd_proto::error::ErrorCode;
use zkd_proto::jute::{DecodeError, Reader};
use zklab_base::event::HexZxid;
use zklab_base::id::NodeId;

use super::record::{HexSessionId, TraceOp, TraceRecord};

/// Opcodes with their names. Variants of one operation share a name and are adjacent. Those from
/// 500 on are ClickHouse Keeper's.
pub(super) const OPCODE_NAMES: [(i32, &str); 38] = [
    (1, "create"),
    (15, "create"),
    (19, "create"),
    (21, "create"),
    (502, "create"),
    (2, "delete"),
    (503, "delete"),
    (505, "delete"),
    (3, "exists"),
    (4, "getData"),
    (5, "setData"),
    (6, "getACL"),
    (7, "setACL"),
    (8, "getChildren"),
    (12, "getChildren"),
    (500, "getChildren"),
    (506, "getChildren"),
    (507, "getChildren"),
    (9, "sync"),
    (11, "ping"),
    (13, "check"),
    (501, "check"),
    (504, "check"),
    (14, "multi"),
    (22, "multiRead"),
    (16, "reconfig"),
    (17, "checkWatches"),
    (18, "removeWatches"),
    (100, "auth"),
    (101, "setWatches"),
    (105, "setWatches"),
    (102, "sasl"),
    (103, "getEphemerals"),
    (104, "getAllChildrenNumber"),
    (106, "addWatch"),
    (107, "whoAmI"),
    (-10, "connect"),
    (-11, "closeSession"),
];

/// Names of the create modes, indexed by their flags value.
pub(super) const CREATE_MODES: [&str; 7] = [
    "persistent",
    "ephemeral",
    "persistent-sequential",
    "ephemeral-sequential",
    "container",
    "ttl",
    "ttl-sequential",
];

/// The xid of a watch event.
pub(super) const EVENT_XID: i32 = -1;
/// Opcode of a ping.
const PING: i32 = 11;
/// Opcodes of the operations that create a znode and return only its path.
const CREATES_WITHOUT_STAT: [i32; 2] = [1, 502];
/// Opcodes that a `multi` or a `multiRead` may contain.
const MULTI_PART_OPCODES: [i32; 19] = [
    1, 2, 3, 4, 5, 8, 12, 13, 15, 19, 21, 500, 501, 502, 503, 504, 505, 506, 507,
];
/// Maximum number of recorded operations of one `multi`, which bounds the size of its record.
const RECORDED_MULTI_PARTS_MAX: usize = 1000;
/// Size of the length prefix and the response header.
const RESPONSE_HEADER_BYTES: usize = 20;
/// Size of a `Stat`, and the offset of its `dataLength`.
const STAT_BYTES: usize = 68;
const DATA_LENGTH_AT: usize = 52;
/// Position of the last seen zxid in a connect request.
pub(super) const CONNECT_ZXID_BYTE_RANGE: std::ops::Range<usize> = 8..16;

fn body(frame: &[u8]) -> Reader<'_> {
    Reader::new(&frame[4..])
}

/// Returns the xid of a request or response.
pub(super) fn xid(frame: &[u8]) -> Option<i32> {
    body(frame).int("xid").ok()
}

/// Returns true if the request is a ping.
pub(super) fn is_ping(frame: &[u8]) -> bool {
    frame.get(8..12) == Some(&PING.to_be_bytes()[..])
}

fn operation_name(code: i32) -> String {
    let known = OPCODE_NAMES.iter().find(|(known, _)| *known == code);
    known.map_or_else(|| format!("op{code}"), |(_, name)| (*name).to_owned())
}

fn error_name(code: i32) -> Option<String> {
    let name = || ErrorCode::from_code(code).map_or(format!("error {code}"), |e| e.to_string());
    (code != 0).then(name)
}

pub(super) fn connect_request(frame: &[u8], record: &mut TraceRecord) -> Result<(), DecodeError> {
    let mut reader = body(frame);
    record.op = Some("connect".to_owned());
    reader.int("protocolVersion")?;
    record.zxid = Some(HexZxid(reader.long("lastZxidSeen")?)).filter(|zxid| zxid.0 > 0);
    record.timeout_ms = u64::try_from(reader.int("timeOut")?).ok();
    record.session = Some(HexSessionId(reader.long("sessionId")?)).filter(|id| id.0 != 0);
    Ok(())
}

pub(super) fn connect_response(frame: &[u8], record: &mut TraceRecord) -> Result<(), DecodeError> {
    let mut reader = body(frame);
    (record.zxid, record.timeout_ms) = (None, None);
    reader.int("protocolVersion")?;
    let (timeout_ms, id) = (reader.int("timeOut")?, reader.long("sessionId")?);
    if timeout_ms > 0 && id != 0 {
        record.timeout_ms = u64::try_from(timeout_ms).ok();
        record.session = Some(HexSessionId(id));
    } else {
        record.error = Some(ErrorCode::SessionExpired.to_string());
    }
    Ok(())
}

pub(super) fn decode_request(frame: &[u8], record: &mut TraceRecord) -> Result<(), DecodeError> {
    let mut reader = body(frame);
    record.xid = Some(reader.int("xid")?);
    let name = operation_name(reader.int("type")?);
    record.op = Some(name.clone());
    if matches!(name.as_str(), "multi" | "multiRead") {
        while record.ops.len() < RECORDED_MULTI_PARTS_MAX
            && let Some(code) = multi_header(&mut reader)?
            && MULTI_PART_OPCODES.contains(&code)
        {
            record.ops.push(decode_operation(code, &mut reader)?.0);
        }
        return Ok(());
    }
    let code = i32::from_be_bytes([frame[8], frame[9], frame[10], frame[11]]);
    let (op, watch) = decode_operation(code, &mut reader)?;
    (record.path, record.mode, record.watch) = (op.path, op.mode, watch);
    (record.version, record.data_hash) = (op.version, op.data_hash);
    Ok(())
}

/// Reads the header of an element of a `multi`. Returns its opcode, or `None` at the end.
fn multi_header(reader: &mut Reader<'_>) -> Result<Option<i32>, DecodeError> {
    let (code, is_done) = (reader.int("type")?, reader.bool("done")?);
    reader.int("err")?;
    Ok((!is_done).then_some(code))
}

/// Reads the arguments of an operation. Also returns whether it sets a watch.
fn decode_operation(code: i32, reader: &mut Reader<'_>) -> Result<(TraceOp, bool), DecodeError> {
    const CREATE_TTL: i32 = 21;
    const REMOVE_RECURSIVE: i32 = 503;
    const LIST_RECURSIVE: i32 = 507;

    let mut op = TraceOp {
        op: operation_name(code),
        ..TraceOp::default()
    };
    // The requests with these opcodes start with a path.
    if matches!(code, 1..=9 | 12 | 13 | 15 | 17..=19 | 21 | 103 | 104 | 106 | 500..=507) {
        op.path = reader.opt_string("path")?;
    }

    let mut watch = false;
    match op.op.as_str() {
        // These opcodes are named `delete` and `getChildren`, but have other arguments.
        _ if matches!(code, REMOVE_RECURSIVE | LIST_RECURSIVE) => {
            reader.int("limit")?;
        }
        "create" => {
            op.data_hash = Some(hash_data(reader)?);
            skip_acl(reader)?;
            let flags = usize::try_from(reader.int("flags")?).ok();
            let mode = flags.and_then(|flags| CREATE_MODES.get(flags));
            op.mode = mode.map(|mode| (*mode).to_owned());
            if code == CREATE_TTL {
                reader.long("ttl")?;
            }
        }
        "setData" => {
            op.data_hash = Some(hash_data(reader)?);
            op.version = Some(reader.int("version")?);
        }
        "setACL" => {
            skip_acl(reader)?;
            op.version = Some(reader.int("version")?);
        }
        "delete" | "check" => op.version = Some(reader.int("version")?),
        "exists" | "getData" | "getChildren" => watch = reader.bool("watch")?,
        "addWatch" => watch = true,
        _ => {}
    }

    reader.take(keeper_argument_bytes(code), "arguments")?;
    Ok((op, watch))
}

/// Returns the size of the arguments that one of ClickHouse Keeper's operations adds to those of
/// its standard variant.
fn keeper_argument_bytes(code: i32) -> usize {
    match code {
        // FilteredList has a filter, and FilteredListWithStatsAndData also has two flags.
        500 => 1,
        506 => 3,
        // CheckStat has the expected `Stat`.
        504 => STAT_BYTES,
        _ => 0,
    }
}

fn skip_acl(reader: &mut Reader<'_>) -> Result<(), DecodeError> {
    for _ in 0..reader.int("acl")? {
        reader.int("perms")?;
        reader.skip("scheme")?;
        reader.skip("id")?;
    }
    Ok(())
}

/// Reads a buffer and returns its FNV-1a hash.
fn hash_data(reader: &mut Reader<'_>) -> Result<u32, DecodeError> {
    let length = usize::try_from(reader.int("data")?).unwrap_or(0);
    let step = |hash: u32, byte: &u8| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193);
    Ok(reader.take(length, "data")?.iter().fold(0x811c_9dc5, step))
}

/// Adds the fields of a response to the record of its request.
pub(super) fn decode_response(frame: &[u8], record: &mut TraceRecord) -> Result<(), DecodeError> {
    let mut reader = body(frame);
    reader.int("xid")?;
    record.zxid = Some(HexZxid(reader.long("zxid")?)).filter(|zxid| zxid.0 > 0);
    record.error = error_name(reader.int("err")?);
    match record.op.as_deref().filter(|_| record.error.is_none()) {
        Some("create") => record.created = reader.opt_string("path")?,
        Some("getChildren") => record.children = split_children(frame).map(|names| names.len()),
        Some("multi") => multi_results(&mut reader, record)?,
        _ => {}
    }
    Ok(())
}

/// Returns the encoded names in a response to `getChildren`. Returns `None` if the response is
/// malformed, or has further lists in the same order, as one of ClickHouse Keeper's does.
fn split_children(frame: &[u8]) -> Option<Vec<&[u8]>> {
    let (count, mut rest) = frame.get(RESPONSE_HEADER_BYTES..)?.split_first_chunk()?;
    let mut names = Vec::new();
    for _ in 0..u32::from_be_bytes(*count) {
        let length = usize::try_from(i32::from_be_bytes(*rest.first_chunk()?)).ok()?;
        let (name, after) = rest.split_at_checked(4 + length)?;
        names.push(name);
        rest = after;
    }
    [0, STAT_BYTES].contains(&rest.len()).then_some(names)
}

/// Returns a response to `getChildren` with its names in reverse order. That order differs from the
/// server's at both ends, and is as stable as the server's.
pub(super) fn reverse_children(frame: &[u8]) -> Vec<u8> {
    let mut reversed = frame.to_vec();
    if let Some(mut names) = split_children(frame) {
        names.reverse();
        let list = names.concat();
        reversed[RESPONSE_HEADER_BYTES + 4..][..list.len()].copy_from_slice(&list);
    }
    reversed
}

fn multi_results(reader: &mut Reader<'_>, record: &mut TraceRecord) -> Result<(), DecodeError> {
    const ERROR_RESULT: i32 = -1;

    let mut ops = record.ops.iter_mut();
    while let Some(code) = multi_header(reader)? {
        if code == ERROR_RESULT {
            // The first error is the cause. The operations after it were only skipped.
            let error = error_name(reader.int("err")?);
            if record.error.is_none() {
                record.error = error;
            }
            continue;
        }

        // Either all results are errors or none is, so no error can follow.
        let Some(op) = ops.next() else { break };
        let is_create = op.op == "create";
        if is_create {
            op.created = reader.opt_string("path")?;
        }

        let has_stat = (is_create && !CREATES_WITHOUT_STAT.contains(&code)) || op.op == "setData";
        if has_stat {
            reader.take(STAT_BYTES, "stat")?;
        }
    }
    Ok(())
}

pub(super) fn decode_watch_event(
    frame: &[u8],
    record: &mut TraceRecord,
) -> Result<(), DecodeError> {
    let mut reader = Reader::new(frame);
    reader.take(RESPONSE_HEADER_BYTES, "header")?;
    record.event = Some(match reader.int("type")? {
        1 => "NodeCreated".to_owned(),
        2 => "NodeDeleted".to_owned(),
        3 => "NodeDataChanged".to_owned(),
        4 => "NodeChildrenChanged".to_owned(),
        other => format!("event {other}"),
    });
    reader.int("state")?;
    record.path = reader.opt_string("path")?;
    Ok(())
}

/// Replaces the client addresses in a response with the data of `/zookeeper/config`. Curator
/// follows that znode, and would otherwise leave the relay for the servers' own ports.
pub(super) fn rewrite_config_addresses(
    frame: &[u8],
    address_of: impl Fn(NodeId) -> Option<SocketAddr>,
) -> Option<Vec<u8>> {
    let mut reader = Reader::new(frame.get(RESPONSE_HEADER_BYTES..)?);
    let text = reader.opt_string("data").ok()??;
    let mut stat = reader.take(STAT_BYTES, "stat").ok()?.to_vec();
    let rewrite = |line: &str| {
        let (server, _) = line.split_once(';')?;
        let (sid, _) = server.strip_prefix("server.")?.split_once('=')?;
        let address = address_of(NodeId::of_sid(sid.parse().ok()?)?)?;
        Some(format!("{server};{address}"))
    };
    let lines = text.split('\n');
    let lines = lines.map(|line| rewrite(line).unwrap_or_else(|| line.to_owned()));
    let text = lines.collect::<Vec<_>>().join("\n");
    let length = i32::try_from(text.len()).ok()?;
    stat[DATA_LENGTH_AT..DATA_LENGTH_AT + 4].copy_from_slice(&length.to_be_bytes());
    Some(zkd_proto::client::frame(|out| {
        out.raw(&frame[4..RESPONSE_HEADER_BYTES]);
        out.string(&text);
        out.raw(&stat);
    }))
}

#[cfg(test)]
mod tests {
    use super::super::TraceKind;
    use super::*;

    /// Returns a frame with `header`, and then a part for each pair of opcode and body.
    fn multi(header: &[u8], parts: impl Iterator<Item = (i32, Vec<u8>)>) -> Vec<u8> {
        let mut frame = [&[0; 4], header].concat();
        for (code, body) in parts {
            frame.extend(code.to_be_bytes().into_iter().chain([0; 5]).chain(body));
        }
        frame.extend([1; 9]);
        frame
    }

    #[test]
    fn decodes_clickhouse_keepers_operations() {
        let path = [0, 0, 0, 2, b'/', b'a'];
        let sizes = [2, 4, 12, 4, 72, 4, 4, 4];
        let parts = (500..).zip(sizes.map(|size| [&path[..], &vec![0; size]].concat()));
        let mut record = TraceRecord::new(TraceKind::Request, 1, "web", NodeId(1));
        decode_request(&multi(&[0, 0, 0, 1, 0, 0, 0, 14], parts), &mut record).unwrap();
        assert_eq!(record.ops.len(), sizes.len());
        assert!(record.ops.iter().all(|op| op.path.as_deref() == Some("/a")));
        let results = (500..508).map(|code| (code, path[..if code == 502 { 6 } else { 0 }].into()));
        decode_response(&multi(&[0; 16], results), &mut record).unwrap();
        assert_eq!(record.ops[2].created.as_deref(), Some("/a"));
    }

    #[test]
    fn only_the_order_of_a_plain_list_of_children_changes() {
        let response = |names: &[&str], tail: usize| {
            zkd_proto::client::frame(|out| {
                out.raw(&[0; 16]);
                out.int(names.len() as i32);
                names.iter().for_each(|name| out.string(name));
                out.raw(&vec![7; tail]);
            })
        };

        for count in 0..=4 {
            let names = &["a", "ü-2", "", "last"][..count];
            let reversed = Vec::from_iter(names.iter().rev().copied());
            for (tail, is_plain) in [(0, true), (STAT_BYTES, true), (2 * STAT_BYTES, false)] {
                let frame = response(names, tail);
                let expected = if is_plain { &reversed } else { names };
                assert_eq!(reverse_children(&frame), response(expected, tail));

                let mut record = TraceRecord::new(TraceKind::Response, 1, "web", NodeId(1));
                record.op = Some("getChildren".to_owned());
                decode_response(&frame, &mut record).unwrap();
                assert_eq!(record.has_several_children(), is_plain && count > 1);
            }

            let frame = response(names, 0);
            for length in 0..frame.len() {
                assert_eq!(reverse_children(&frame[..length]), frame[..length]);
            }
        }
    }

    #[test]
    fn record_of_a_multi_is_bounded_and_has_its_error() {
        let decode = |code| {
            let parts = std::iter::repeat_n((code, vec![0; 8]), 2 * RECORDED_MULTI_PARTS_MAX);
            let mut record = TraceRecord::new(TraceKind::Request, 1, "web", NodeId(1));
            decode_request(&multi(&[0, 0, 0, 1, 0, 0, 0, 14], parts), &mut record).unwrap();
            record
        };
        assert!(decode(PING).ops.is_empty());
        let mut record = decode(13);
        assert_eq!(record.ops.len(), RECORDED_MULTI_PARTS_MAX);
        let errors =
            std::iter::repeat_n(0, RECORDED_MULTI_PARTS_MAX).chain([ErrorCode::NoNode.code()]);
        let results = errors.map(|error| (-1, error.to_be_bytes().to_vec()));
        decode_response(&multi(&[0; 16], results), &mut record).unwrap();
        assert_eq!(record.error, Some(ErrorCode::NoNode.to_string()));
    }
}
