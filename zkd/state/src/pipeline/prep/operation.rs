//! Decoded write operations, standalone or inside a multi.

use std::borrow::Cow;

use bytes::Bytes;
use zkd_proto::jute::{DecodeError, Reader, Record};
use zkd_proto::record::data::{Acl, Stat};
use zkd_proto::record::keeper::KeeperOp;
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::{CreateRequest, CreateTtlRequest, MultiHeader, PathVersionRequest};

/// Write operation on one znode.
#[derive(Debug)]
pub(super) enum Operation {
    Create(CreateOp),
    Delete {
        path: String,
        version: i32,
    },
    DeleteContainer {
        path: String,
    },
    SetData(SetDataOp),
    SetAcl {
        path: String,
        acl: Option<Vec<Acl>>,
        version: i32,
    },
    Check {
        path: String,
        version: i32,
    },
    Keeper(Box<KeeperWrite>),
}

/// One of ClickHouse Keeper's writes, which the leader receives only inside a multi.
#[derive(Debug)]
pub(super) enum KeeperWrite {
    CheckNotExists {
        path: String,
        version: i32,
    },
    CreateIfNotExists(CreateOp),
    RemoveRecursive {
        path: String,
        /// Maximum number of znodes to delete, including the one at `path`.
        limit: usize,
    },
    CheckStat {
        path: String,
        version: i32,
        /// The required values; a field of -1 matches any value.
        expected: Stat,
    },
    TryRemove {
        path: String,
        version: i32,
    },
}

impl KeeperWrite {
    fn decode(op: KeeperOp, from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(match op {
            KeeperOp::CreateIfNotExists => {
                let mut create = CreateOp::decode(OpCode::Create, from)?;
                if create.flags == FLAGS_CONTAINER {
                    create.op = OpCode::CreateContainer;
                }
                Self::CreateIfNotExists(create)
            }
            KeeperOp::CheckNotExists => Self::CheckNotExists {
                path: from.string("path")?,
                version: from.int("version")?,
            },
            KeeperOp::RemoveRecursive => Self::RemoveRecursive {
                path: from.string("path")?,
                limit: from.int("limit")?.cast_unsigned() as usize,
            },
            KeeperOp::CheckStat => Self::CheckStat {
                path: from.string("path")?,
                version: from.int("version")?,
                expected: Stat::decode(from)?,
            },
            KeeperOp::TryRemove => Self::TryRemove {
                path: from.string("path")?,
                version: from.int("version")?,
            },
            KeeperOp::FilteredList
            | KeeperOp::FilteredListWithStatsAndData
            | KeeperOp::ListRecursive => return Err(unknown_operation(op.code())),
        })
    }
}

/// A create, create2, createContainer or createTTL operation.
#[derive(Debug)]
pub(super) struct CreateOp {
    /// The opcode, which determines the type of the transaction and of the response.
    pub(super) op: OpCode,
    pub(super) path: String,
    pub(super) data: Option<Bytes>,
    pub(super) acl: Option<Vec<Acl>>,
    pub(super) flags: i32,
    /// Time to live in ms; set only for createTTL.
    pub(super) ttl: Option<i64>,
}

#[derive(Debug)]
pub(super) struct SetDataOp {
    pub(super) path: String,
    pub(super) data: Option<Bytes>,
    pub(super) version: i32,
}

/// Decoded flags of a create. Whether the znode is a container depends only on the opcode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CreateMode {
    pub(super) ephemeral: bool,
    pub(super) sequential: bool,
    pub(super) ttl: bool,
}

/// Create flags of a container znode.
const FLAGS_CONTAINER: i32 = 4;

impl CreateMode {
    pub(super) fn from_flags(flags: i32) -> Option<Self> {
        let (ephemeral, sequential, ttl) = match flags {
            0 | FLAGS_CONTAINER => (false, false, false),
            1 => (true, false, false),
            2 => (false, true, false),
            3 => (true, true, false),
            5 => (false, false, true),
            6 => (false, true, true),
            _ => return None,
        };
        Some(Self {
            ephemeral,
            sequential,
            ttl,
        })
    }
}

impl Operation {
    /// Returns true if the operation may create an ephemeral znode.
    pub(super) fn creates_ephemeral(&self) -> bool {
        let flags = match self {
            Self::Create(create) => create.flags,
            Self::Keeper(write) => match &**write {
                KeeperWrite::CreateIfNotExists(create) => create.flags,
                _ => return false,
            },
            _ => return false,
        };
        CreateMode::from_flags(flags).is_some_and(|mode| mode.ephemeral)
    }

    /// Decodes the body of a request of type `op`. Trailing bytes are ignored, as in Apache
    /// ZooKeeper.
    pub(super) fn decode(op: OpCode, from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(match op {
            OpCode::Create | OpCode::Create2 | OpCode::CreateContainer => {
                Self::Create(CreateOp::decode(op, from)?)
            }
            OpCode::CreateTtl => Self::Create(CreateOp::decode_ttl(from)?),
            OpCode::Delete => {
                let PathVersionRequest { path, version } = PathVersionRequest::decode(from)?;
                Self::Delete { path, version }
            }
            OpCode::DeleteContainer => Self::DeleteContainer {
                path: from.string("path")?,
            },
            // A null path decodes as empty and is rejected later, like any other invalid path.
            OpCode::SetData => Self::SetData(SetDataOp {
                path: from.opt_string("path")?.unwrap_or_default(),
                data: from.buffer("data")?,
                version: from.int("version")?,
            }),
            OpCode::SetAcl => Self::SetAcl {
                path: from.opt_string("path")?.unwrap_or_default(),
                acl: from.vector("acl")?,
                version: from.int("version")?,
            },
            OpCode::Check => {
                let PathVersionRequest { path, version } = PathVersionRequest::decode(from)?;
                Self::Check { path, version }
            }
            other => return Err(unknown_operation(other.code())),
        })
    }

    /// Decodes one operation of a multi.
    ///
    /// The flags override the opcode: a create with the container flag is a createContainer, and a
    /// createTTL without a TTL flag is a plain create.
    ///
    /// Apache ZooKeeper builds an `Op` from each operation, and what it cannot build is a decoding
    /// error here too: a null path, and in creates other than createTTL, a TTL flag, an unknown
    /// flag or a null ACL.
    pub(super) fn decode_in_multi(kind: i32, from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let Some(op) = OpCode::from_code(kind) else {
            let op = KeeperOp::from_code(kind).ok_or_else(|| unknown_operation(kind))?;
            return Ok(Self::Keeper(Box::new(KeeperWrite::decode(op, from)?)));
        };

        match op {
            OpCode::Create | OpCode::Create2 | OpCode::CreateContainer => {
                let mut create = CreateOp::decode(op, from)?;
                if !is_valid_without_ttl(create.flags) {
                    return Err(unknown_operation(create.flags));
                }
                if create.acl.is_none() {
                    return Err(DecodeError::Null { what: "acl" });
                }

                if create.flags == FLAGS_CONTAINER {
                    create.op = OpCode::CreateContainer;
                }
                Ok(Self::Create(create))
            }
            OpCode::CreateTtl => {
                let mut create = CreateOp::decode_ttl(from)?;
                if !CreateMode::from_flags(create.flags).is_some_and(|mode| mode.ttl) {
                    create.ttl = None;
                    create.op = if create.flags == FLAGS_CONTAINER {
                        OpCode::CreateContainer
                    } else {
                        OpCode::Create
                    };
                }
                Ok(Self::Create(create))
            }
            OpCode::SetData if from.clone().skip("path") == Ok(false) => {
                Err(DecodeError::Null { what: "path" })
            }
            OpCode::Delete | OpCode::SetData | OpCode::Check => Self::decode(op, from),
            _ => Err(unknown_operation(kind)),
        }
    }
}

impl CreateOp {
    fn decode(op: OpCode, from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let CreateRequest {
            path,
            data,
            acl,
            flags,
        } = CreateRequest::decode(from)?;
        Ok(Self {
            op,
            path,
            data,
            acl,
            flags,
            ttl: None,
        })
    }

    fn decode_ttl(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let CreateTtlRequest {
            path,
            data,
            acl,
            flags,
            ttl,
        } = CreateTtlRequest::decode(from)?;
        Ok(Self {
            op: OpCode::CreateTtl,
            path,
            data,
            acl,
            flags,
            ttl: Some(ttl),
        })
    }
}

/// Returns true if `flags` are valid for a create other than createTTL inside a multi.
fn is_valid_without_ttl(flags: i32) -> bool {
    CreateMode::from_flags(flags).is_some_and(|mode| !mode.ttl)
}

fn unknown_operation(kind: i32) -> DecodeError {
    DecodeError::Value {
        what: "operation",
        value: i64::from(kind),
    }
}

/// Returns true if the body of a write or `sync` request can be decoded. It accepts exactly what
/// the leader's decoder accepts, except for ClickHouse Keeper's writes, but allocates nothing.
pub(super) fn can_decode(op: OpCode, record: &[u8]) -> bool {
    skip_request(op, &mut Reader::new(record)).is_ok()
}

fn skip_request(op: OpCode, from: &mut Reader<'_>) -> Result<(), DecodeError> {
    match op {
        OpCode::Create | OpCode::Create2 | OpCode::CreateContainer => skip_create(from).map(drop),
        OpCode::CreateTtl => {
            skip_create(from)?;
            from.long("ttl").map(drop)
        }
        OpCode::Delete | OpCode::Check => {
            skip_path(from)?;
            from.int("version").map(drop)
        }
        OpCode::DeleteContainer => skip_path(from),
        OpCode::SetData => {
            from.skip("path")?;
            from.skip("data")?;
            from.int("version").map(drop)
        }
        OpCode::SetAcl => {
            from.skip("path")?;
            skip_acl(from)?;
            from.int("version").map(drop)
        }
        OpCode::Multi => skip_multi(from),
        OpCode::Reconfig => {
            for what in ["joining", "leaving", "new_members"] {
                from.skip(what)?;
            }
            from.long("config_id").map(drop)
        }
        OpCode::Sync => from.skip("path").map(drop),
        OpCode::CreateSession => from.int("timeout").map(drop),
        _ => Ok(()),
    }
}

fn skip_multi(from: &mut Reader<'_>) -> Result<(), DecodeError> {
    loop {
        let header = MultiHeader::decode(from)?;
        if header.done {
            return Ok(());
        }
        skip_in_multi(header.kind, from)?;
    }
}

/// Skips one standard operation of a multi.
fn skip_in_multi(kind: i32, from: &mut Reader<'_>) -> Result<(), DecodeError> {
    match OpCode::from_code(kind) {
        Some(OpCode::Create | OpCode::Create2 | OpCode::CreateContainer) => {
            let (has_acl, flags) = skip_create(from)?;
            if !has_acl || !is_valid_without_ttl(flags) {
                return Err(unknown_operation(flags));
            }
            Ok(())
        }
        Some(op @ (OpCode::CreateTtl | OpCode::Delete | OpCode::Check)) => skip_request(op, from),
        Some(OpCode::SetData) => {
            skip_path(from)?;
            from.skip("data")?;
            from.int("version").map(drop)
        }
        _ => Err(unknown_operation(kind)),
    }
}

/// Validated operation of a multi request, in its encoded form.
pub(in crate::pipeline) struct MultiPart<'a> {
    /// The opcode on the wire, which may be one of ClickHouse Keeper's.
    pub(in crate::pipeline) code: i32,
    pub(in crate::pipeline) body: &'a [u8],
}

impl<'a> MultiPart<'a> {
    /// Takes an operation of type `code` from the front of `from`. It accepts exactly what a leader
    /// with ClickHouse Keeper's extensions accepts.
    pub(in crate::pipeline) fn decode(
        code: i32,
        from: &mut Reader<'a>,
    ) -> Result<Self, DecodeError> {
        let start = from.rest();
        match KeeperOp::from_code(code) {
            Some(op) => drop(KeeperWrite::decode(op, from)?),
            None => skip_in_multi(code, from)?,
        }
        let body = &start[..start.len() - from.rest().len()];
        Ok(Self { code, body })
    }

    /// Returns the operation if it is one of ClickHouse Keeper's.
    pub(in crate::pipeline) fn extension(&self) -> Option<KeeperOp> {
        KeeperOp::from_code(self.code)
    }

    /// Returns the path, which is the first field of every operation.
    pub(in crate::pipeline) fn path(&self) -> Cow<'a, str> {
        Reader::new(self.body).str("path").unwrap_or_default()
    }
}

/// Splits the body of a multi request into its operations.
pub(in crate::pipeline) fn split_multi(body: &[u8]) -> Result<Vec<MultiPart<'_>>, DecodeError> {
    let mut from = Reader::new(body);
    let mut parts = Vec::new();
    loop {
        let header = MultiHeader::decode(&mut from)?;
        if header.done {
            return Ok(parts);
        }
        parts.push(MultiPart::decode(header.kind, &mut from)?);
    }
}

/// Returns the number of `auth` entries in the ACLs of a valid request with the opcode `code`.
pub(in crate::pipeline) fn auth_entry_count(code: i32, body: &[u8]) -> Result<usize, DecodeError> {
    let mut from = Reader::new(body);
    match (OpCode::from_code(code), KeeperOp::from_code(code)) {
        (Some(OpCode::Multi), _) => {
            let parts = split_multi(body)?.into_iter();
            return parts
                .map(|part| auth_entry_count(part.code, part.body))
                .sum();
        }
        (
            Some(OpCode::Create | OpCode::Create2 | OpCode::CreateContainer | OpCode::CreateTtl),
            _,
        )
        | (_, Some(KeeperOp::CreateIfNotExists)) => {
            from.skip("path")?;
            from.skip("data")?;
        }
        (Some(OpCode::SetAcl), _) => _ = from.skip("path")?,
        _ => return Ok(0),
    }

    let mut count = 0;
    for _ in 0..from.int("acl")? {
        from.int("perms")?;
        count += usize::from(from.rest().starts_with(b"\0\0\0\x04auth"));
        from.skip("scheme")?;
        from.skip("id")?;
    }
    Ok(count)
}

fn skip_path(from: &mut Reader<'_>) -> Result<(), DecodeError> {
    if from.skip("path")? {
        Ok(())
    } else {
        Err(DecodeError::Null { what: "path" })
    }
}

/// Skips a create request. Returns whether its ACL is non-null, and its flags.
fn skip_create(from: &mut Reader<'_>) -> Result<(bool, i32), DecodeError> {
    skip_path(from)?;
    from.skip("data")?;
    Ok((skip_acl(from)?, from.int("flags")?))
}

/// Skips an ACL. Returns false if it is null.
fn skip_acl(from: &mut Reader<'_>) -> Result<bool, DecodeError> {
    let count = from.int("acl")?;
    for _ in 0..count {
        from.int("perms")?;
        from.skip("scheme")?;
        from.skip("id")?;
    }
    Ok(count != -1)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use zkd_proto::jute::Writer;
    use zkd_proto::prng::Prng;
    use zkd_proto::record::data::Id;
    use zkd_proto::record::proto::{OptPathRequest, ReconfigRequest};

    use super::*;
    use crate::pipeline::prep::multi;

    const OPS: [OpCode; 13] = [
        OpCode::Create,
        OpCode::Create2,
        OpCode::CreateContainer,
        OpCode::CreateTtl,
        OpCode::Delete,
        OpCode::DeleteContainer,
        OpCode::SetData,
        OpCode::SetAcl,
        OpCode::Check,
        OpCode::Multi,
        OpCode::Reconfig,
        OpCode::Sync,
        OpCode::CreateSession,
    ];

    /// Returns true if the leader's decoder accepts the request body.
    fn leader_can_decode(op: OpCode, record: &[u8]) -> bool {
        let mut from = Reader::new(record);
        match op {
            OpCode::Multi => multi::decode(&mut from).is_ok(),
            OpCode::Reconfig => ReconfigRequest::decode(&mut from).is_ok(),
            OpCode::Sync => OptPathRequest::decode(&mut from).is_ok(),
            OpCode::CreateSession => from.int("timeout").is_ok(),
            op => Operation::decode(op, &mut from).is_ok(),
        }
    }

    fn write_path(prng: &mut Prng, out: &mut Writer<'_>) {
        let path = *prng.pick(&[None, Some("/a"), Some("/a"), Some("/b/c"), Some("")]);
        out.opt_string(path);
    }

    fn write_acl(prng: &mut Prng, out: &mut Writer<'_>) {
        let id = |scheme: &str| Acl {
            perms: 31,
            id: Id {
                scheme: Some(scheme.to_owned()),
                id: None,
            },
        };
        match prng.below(5) {
            0 => out.vector::<Acl>(None),
            1 => out.int(-7),
            2 => out.vector(Some(&[id("auth"), id("digest")])),
            _ => out.vector(Some(&Acl::open())),
        }
    }

    /// Writes a complete request body, whose flags, nulls and operations may be invalid.
    fn write_request(prng: &mut Prng, op: OpCode, out: &mut Writer<'_>) {
        match op {
            OpCode::Create | OpCode::Create2 | OpCode::CreateContainer | OpCode::CreateTtl => {
                write_path(prng, out);
                out.buffer(prng.pick(&[None, Some(&b"data"[..])]).as_deref());
                write_acl(prng, out);
                out.int(prng.below(9) as i32 - 1);
                if op == OpCode::CreateTtl {
                    out.long(1000);
                }
            }
            OpCode::Delete | OpCode::Check => {
                write_path(prng, out);
                out.int(-1);
            }
            OpCode::SetData => {
                write_path(prng, out);
                out.buffer(Some(b"data"));
                out.int(-1);
            }
            OpCode::SetAcl => {
                write_path(prng, out);
                write_acl(prng, out);
                out.int(-1);
            }
            OpCode::Multi => {
                for _ in 0..prng.below(4) {
                    let likely = if prng.one_in(4) { OPS.len() } else { 5 };
                    let op = *prng.pick(&OPS[..likely]);
                    MultiHeader {
                        kind: op.code(),
                        done: false,
                        err: -1,
                    }
                    .encode(out);
                    write_request(prng, op, out);
                }
                MultiHeader::END.encode(out);
            }
            OpCode::Reconfig => {
                for _ in 0..3 {
                    write_path(prng, out);
                }
                out.long(-1);
            }
            OpCode::CreateSession => out.int(4000),
            _ => write_path(prng, out),
        }
    }

    #[test]
    fn can_decode_agrees_with_the_leaders_decoder() {
        let (mut valid, mut invalid) = (0, 0);
        for seed in 0..40_000 {
            let mut prng = Prng::new(seed);
            let op = *prng.pick(&OPS);
            let mut record = Vec::new();
            write_request(&mut prng, op, &mut Writer::new(&mut record));
            match prng.below(4) {
                0 => record.truncate(prng.below(record.len() as u64 + 1) as usize),
                1 if !record.is_empty() => {
                    let at = prng.below(record.len() as u64) as usize;
                    record[at] = *prng.pick(&[0, 1, 0x7f, 0x80, 0xff]);
                }
                _ => {}
            }
            let expected = leader_can_decode(op, &record);
            assert_eq!(
                can_decode(op, &record),
                expected,
                "seed {seed}: {op:?} {:?}",
                Bytes::from(record)
            );
            *(if expected { &mut valid } else { &mut invalid }) += 1;
        }
        assert!(
            valid > 5000 && invalid > 5000,
            "{valid} valid, {invalid} invalid"
        );
    }
}
