//! Formats operations for violation reports.

use std::fmt::Write;

use zkd_proto::error::ErrorCode;
use zkd_proto::ids::Zxid;

use crate::history::{History, Op, OpKind, Outcome};

/// Formats an operation, for example `op 8812  client 3  get /e/3-1 → ok, zxid 0x100000731, version
/// 4, value of op 17  (1.204–1.206 s)`.
pub(crate) fn format_op(history: &History, op: &Op) -> String {
    let mut text = format!("op {}  client {}  ", op.id, op.client);
    if history.own_clients.is_some_and(|own| op.client > own) {
        text.push_str("(zookeeper-client)  ");
    }
    format_request(history, op, &mut text);
    format_response(history, op, &mut text);
    let from = format_seconds(history, op.t0);
    let _ = if op.has_response() {
        write!(text, "  ({from}–{} s)", format_seconds(history, op.t1))
    } else {
        write!(text, "  (from {from} s)")
    };
    text
}

/// Formats only the request of an operation, for example `op 88  setacl /t/0/a if version 1`.
pub(crate) fn format_write(history: &History, op: &Op) -> String {
    let mut text = format!("op {}  ", op.id);
    format_request(history, op, &mut text);
    text
}

fn format_request(history: &History, op: &Op, text: &mut String) {
    let mut push = |arguments: std::fmt::Arguments<'_>| {
        let _ = text.write_fmt(arguments);
    };

    if op.sequential {
        push(format_args!("sequential "));
    }
    if op.ephemeral {
        push(format_args!("ephemeral "));
    }
    push(format_args!("{}", op.kind.as_str()));
    if let Some(path) = op.path {
        push(format_args!(" {}", history.path_text(path)));
    }

    if op.kind == OpKind::Children {
        push(format_args!(" ({} of them)", op.part_count));
    } else {
        for part in history.parts_of(op) {
            push(format_args!(
                " {} {}",
                part.kind.as_str(),
                history.path_text(part.path)
            ));
            if part.expected != -1 {
                push(format_args!(" if version {}", part.expected));
            }
        }
    }

    if let Some(acl) = history
        .details_of(op)
        .znode
        .acl
        .filter(|_| op.kind.is_write())
    {
        push(format_args!(" {acl}"));
    }
    if op.rel != Zxid::ZERO {
        push(format_args!(" after {}", op.rel));
    }
    if op.watch {
        push(format_args!(" with a watch"));
    }
    if op.expected != -1 {
        push(format_args!(" if version {}", op.expected));
    }
}

fn format_response(history: &History, op: &Op, text: &mut String) {
    let mut push = |arguments: std::fmt::Arguments<'_>| {
        let _ = text.write_fmt(arguments);
    };

    match op.outcome {
        Outcome::Ok => push(format_args!(" → ok")),
        Outcome::Unknown => push(format_args!(" → no response")),
        Outcome::Failed(code) => match ErrorCode::from_code(code) {
            Some(code) => push(format_args!(" → {code}")),
            None => push(format_args!(" → error {code}")),
        },
    }
    if let Some(made) = op.made {
        push(format_args!(" {}", history.path_text(made)));
    }

    if op.has_response() && op.zxid > Zxid::ZERO {
        push(format_args!(", zxid {}", op.zxid));
    }
    if op.mzxid != Zxid::ZERO {
        push(format_args!(
            ", version {}, changed at {}",
            op.version, op.mzxid
        ));
    }
    if op.kind.is_read() && op.value != 0 {
        push(format_args!(", value of op {}", op.value));
    }
    if let Some(owner) = op.owner {
        push(format_args!(
            ", owner {}",
            history.sessions[owner.0 as usize]
        ));
    }
}

/// Formats a timestamp as seconds since the start of the history.
#[expect(clippy::cast_precision_loss, reason = "a lab runs less than 2^52 µs")]
fn format_seconds(history: &History, at: u64) -> String {
    format!("{:.6}", at.saturating_sub(history.start_us) as f64 / 1e6)
}
