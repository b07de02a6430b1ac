//! Parses one line of a history file, without copying its strings.

use std::fmt;

use serde::Deserialize;
use serde::de::{self, Deserializer};
use zkd_proto::ids::{SessionId, Zxid};

use super::line::{EventLine, FinalLine, HistoryLine, OpLine, PartLine, SessionLine};
use super::{
    AclSummary, Identity, LineDetails, OpKind, Outcome, Reaping, StatDetails, WatchEventType,
    ZnodeDetails,
};

/// Error for a malformed line of a history file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParseError {
    message: String,
}

impl ParseError {
    pub(super) fn new(message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
        }
    }

    /// Converts a JSON error and drops its line number, which counts from the start of the parsed
    /// line and not of the file.
    fn from_json(error: &serde_json::Error) -> Self {
        let text = error.to_string();
        let position = format!(" at line {} column", error.line());
        Self::new(text.replace(&position, " at column"))
    }
}

impl fmt::Display for ParseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

/// Values of `k` that this version reads.
const LINE_KINDS: [&str; 7] = ["op", "event", "open", "lost", "expired", "final", "end"];

/// Number of up to 64 bits that is written as a hexadecimal string, such as `"0x100000012"`.
#[derive(Clone, Copy, Default)]
struct Hex(i64);

impl<'de> Deserialize<'de> for Hex {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = <&str>::deserialize(deserializer)?;
        text.strip_prefix("0x")
            .filter(|digits| !digits.starts_with('+'))
            .and_then(|digits| u64::from_str_radix(digits, 16).ok())
            .map(|value| Self(value.cast_signed()))
            .ok_or_else(|| de::Error::custom(format!("{text:?} is not a hexadecimal number")))
    }
}

/// The fields of all kinds of lines and of their parts, which the [parent module](super) describes.
/// An enum with `k` as its tag would make serde buffer each line before it parses the fields.
#[derive(Default, Deserialize)]
#[serde(default, expecting = "a JSON object")]
struct AnyLineFields<'a> {
    k: Option<&'a str>,
    id: u32,
    c: u32,
    s: Hex,
    conn: u32,
    xid: i32,
    op: &'a str,
    path: Option<&'a str>,
    made: Option<&'a str>,
    watch: bool,
    eph: bool,
    seq: bool,
    exp: Option<i32>,
    val: u32,
    t0: u64,
    t1: Option<u64>,
    pos: u32,
    out: &'a str,
    code: i32,
    z: Option<Hex>,
    ver: Option<i32>,
    cz: Hex,
    mz: Hex,
    pz: Hex,
    rel: Hex,
    owner: Hex,
    kids: Option<&'a str>,
    #[serde(borrow)]
    parts: Vec<Self>,
    at: u64,
    ev: &'a str,
    node: &'a str,
    container: bool,
    ttl: Option<u32>,
    perms: Option<i32>,
    tag: u32,
    cv: Option<i32>,
    av: i32,
    nk: i32,
    #[serde(rename = "as")]
    identity: &'a str,
    part: Option<usize>,
}

impl<'a> HistoryLine<'a> {
    /// Parses a line. Returns `None` for an unknown kind of line, which a later version may write.
    ///
    /// # Errors
    /// Fails if the line is malformed.
    pub fn decode(line: &'a [u8]) -> Result<Option<Self>, ParseError> {
        Ok(Self::decode_with_details(line)?.map(|(line, _)| line))
    }

    pub(crate) fn decode_with_details(
        line: &'a [u8],
    ) -> Result<Option<(Self, LineDetails)>, ParseError> {
        // Validating the whole line at once is faster than validating each string in it.
        let line = std::str::from_utf8(line).map_err(|_| ParseError::new("invalid UTF-8"))?;
        let line = line.trim_ascii_end();
        // serde would also read a struct from an array.
        if !line.trim_ascii_start().starts_with('{') {
            return Err(ParseError::new("expected a JSON object"));
        }

        let fields: AnyLineFields<'a> = match serde_json::from_str(line) {
            Ok(fields) => fields,
            Err(_) if has_unknown_kind(line) => return Ok(None),
            Err(error) => return Err(ParseError::from_json(&error)),
        };

        let line = match fields.k {
            Some("op") => Self::Op(fields.op_line()?),
            Some("event") => Self::Event(fields.event_line()?),
            Some("open") => Self::Open(fields.session_line()),
            Some("lost") => Self::Lost(fields.session_line()),
            Some("expired") => Self::Expired(fields.session_line()),
            Some("final") => Self::Final(fields.final_line()),
            Some("end") => Self::End {
                zxid: fields.zxid_or(Zxid::ZERO),
                at: fields.at,
            },
            Some(_) => return Ok(None),
            None => return Err(ParseError::new("the line has no key \"k\"")),
        };
        Ok(Some((line, fields.details())))
    }
}

/// Returns true for a valid JSON object of an unknown kind, whose fields may have any type.
fn has_unknown_kind(line: &str) -> bool {
    serde_json::from_str::<serde_json::Value>(line).is_ok_and(|value| {
        let kind = value["k"].as_str();
        kind.is_some_and(|kind| !LINE_KINDS.contains(&kind))
    })
}

fn parse_kind(name: &str) -> Result<OpKind, ParseError> {
    OpKind::from_name(name).ok_or_else(|| ParseError::new(format!("unknown operation {name:?}")))
}

impl<'a> AnyLineFields<'a> {
    fn zxid_or(&self, default: Zxid) -> Zxid {
        self.z.map_or(default, |hex| Zxid(hex.0))
    }

    fn details(&self) -> LineDetails {
        let part_details = |part: &Self| ZnodeDetails {
            ephemeral: part.eph,
            sequential: part.seq,
            made: part.made.map(str::to_owned),
            ..part.znode_details()
        };
        let mut parts = Vec::from_iter(self.parts.iter().map(part_details));
        if parts.iter().all(|part| *part == ZnodeDetails::default()) {
            parts = Vec::new();
        }

        let mut identities = Identity::ALL.into_iter();
        LineDetails {
            znode: self.znode_details(),
            parts,
            failed_part: self.part,
            identity: identities.find(|identity| identity.as_str() == self.identity),
        }
    }

    fn znode_details(&self) -> ZnodeDetails {
        ZnodeDetails {
            reaping: self
                .ttl
                .map(Reaping::TtlMs)
                .or(self.container.then_some(Reaping::Container)),
            acl: self.perms.map(|world| AclSummary {
                world,
                tag: self.tag,
            }),
            stat: self.cv.map(|cversion| StatDetails {
                czxid: Zxid(self.cz.0),
                mzxid: Zxid(self.mz.0),
                pzxid: Zxid(self.pz.0),
                owner: SessionId(self.owner.0),
                cversion,
                aversion: self.av,
                num_children: self.nk,
            }),
            ..ZnodeDetails::default()
        }
    }

    fn op_line(&self) -> Result<OpLine<'a>, ParseError> {
        let kind = parse_kind(self.op)?;
        let outcome = match self.out {
            "ok" => Outcome::Ok,
            "failed" => Outcome::Failed(self.code),
            "unknown" => Outcome::Unknown,
            other => return Err(ParseError::new(format!("unknown outcome {other:?}"))),
        };

        let needs_path = !matches!(
            kind,
            OpKind::Multi | OpKind::Sync | OpKind::Close | OpKind::Rewatch
        );
        if needs_path && self.path.is_none() {
            return Err(ParseError::new(format!("a {} without a path", self.op)));
        }

        let mut parts = Vec::with_capacity(self.parts.len());
        for part in &self.parts {
            parts.push(PartLine {
                kind: parse_kind(part.op)?,
                path: part
                    .path
                    .ok_or_else(|| ParseError::new("a part without a path"))?,
                expected: part.exp.unwrap_or(-1),
                version: part.ver.unwrap_or(-1),
            });
        }

        Ok(OpLine {
            id: self.id,
            client: self.c,
            session: SessionId(self.s.0),
            conn: self.conn,
            xid: self.xid,
            kind,
            outcome,
            watch: self.watch,
            ephemeral: self.eph,
            sequential: self.seq,
            t0: self.t0,
            t1: self.t1.unwrap_or(u64::MAX),
            pos: self.pos,
            zxid: self.zxid_or(Zxid::ZERO),
            path: self.path,
            made: self.made,
            expected: self.exp.unwrap_or(-1),
            version: self.ver.unwrap_or(-1),
            value: self.val,
            czxid: Zxid(self.cz.0),
            mzxid: Zxid(self.mz.0),
            pzxid: Zxid(self.pz.0),
            rel: Zxid(self.rel.0),
            owner: SessionId(self.owner.0),
            parts,
            kids: self.kids,
        })
    }

    fn event_line(&self) -> Result<EventLine<'a>, ParseError> {
        let what = WatchEventType::ALL
            .into_iter()
            .find(|what| what.as_str() == self.ev)
            .ok_or_else(|| ParseError::new(format!("unknown event {:?}", self.ev)))?;
        Ok(EventLine {
            client: self.c,
            session: SessionId(self.s.0),
            conn: self.conn,
            pos: self.pos,
            at: self.at,
            what,
            path: self.path.unwrap_or_default(),
            zxid: self.zxid_or(Zxid::NONE),
        })
    }

    fn session_line(&self) -> SessionLine<'a> {
        SessionLine {
            client: self.c,
            session: SessionId(self.s.0),
            conn: self.conn,
            at: self.at,
            node: self.node,
        }
    }

    fn final_line(&self) -> FinalLine<'a> {
        FinalLine {
            path: self.path.unwrap_or_default(),
            value: self.val,
            version: self.ver.unwrap_or(-1),
            czxid: Zxid(self.cz.0),
            mzxid: Zxid(self.mz.0),
            owner: SessionId(self.owner.0),
            zxid: self.zxid_or(Zxid::ZERO),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_kinds_and_fields_are_ignored() {
        for unknown in [
            r#"{"k":"weather","of":"today"}"#,
            r#"{"k":"weather","at":"noon"}"#,
        ] {
            assert_eq!(HistoryLine::decode(unknown.as_bytes()), Ok(None));
        }
        let text = br#" {"z":"0xffffffffffffffff", "at" : 1,"mood":{"good":[1,2]},"k":"end"} "#;
        let (zxid, at) = (Zxid(-1), 1);
        let expected = HistoryLine::End { zxid, at };
        assert_eq!(HistoryLine::decode(text), Ok(Some(expected)));
    }

    #[test]
    fn malformed_lines_are_rejected_with_the_reason() {
        for (line, reason) in [
            (r#"{"k":"op","op":"get","out":"ok"}"#, "without a path"),
            (r#"{"k":"op","op":"fly","out":"ok"}"#, "unknown operation"),
            (r#"{"k":"op","op":"sync","out":"maybe"}"#, "unknown outcome"),
            (r#"{"k":"event","ev":"moved"}"#, "unknown event"),
            (r#"{"op":"get"}"#, "no key \"k\""),
            (r#"{"k":"end","z":"0x"}"#, "not a hexadecimal number"),
            (r#"{"k":"end","z":"12"}"#, "not a hexadecimal number"),
            (r#"{"k":"end","z":"0x11112222333344445"}"#, "hexadecimal"),
            (r#"{"k":"end","at":1.5}"#, "expected u64 at column 19"),
            (r#"{"k":"final","path":"\n"}"#, "invalid type"),
            (r#"{"k":"end"}x"#, "trailing characters"),
            (r#"{"k":"weather""#, "EOF"),
            (r#"["end"]"#, "expected a JSON object"),
            ("", "expected a JSON object"),
        ] {
            let error = HistoryLine::decode(line.as_bytes()).unwrap_err();
            assert!(error.to_string().contains(reason), "{line}: {error}");
        }
        assert!(HistoryLine::decode(b"{\"k\":\"\xff\"}").is_err());
    }
}
