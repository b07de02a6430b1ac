//! A simulated client's use of ClickHouse Keeper's extensions.
//!
//! Like ClickHouse, the client reads the feature flags once per connection and then uses what they
//! advertise. Every write starts with an operation on a unique path, by which the checkers
//! recognize its transaction even if it has no effect.

use bytes::Bytes;
use zkd_proto::error::ErrorCode;
use zkd_proto::jute::{DecodeError, Reader, Record, Writer};
use zkd_proto::prng::Prng;
use zkd_proto::record::data::Acl;
use zkd_proto::record::keeper::{FEATURE_FLAGS, FeatureFlag, KeeperOp};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::{CreateRequest, MultiHeader};

use super::requests::SEQUENTIAL_PARENT_PATH;
use super::{Client, PendingRequest};
use crate::check::{CheckerState, UNIQUE_PATH_PREFIX};

/// The subtree that the extensions create and remove, parents first.
const SUBTREE: [&str; 4] = ["/t", "/t/a", "/t/a/b", "/t/c"];

const WRITES: [KeeperOp; 5] = [
    KeeperOp::CheckNotExists,
    KeeperOp::CreateIfNotExists,
    KeeperOp::RemoveRecursive,
    KeeperOp::CheckStat,
    KeeperOp::TryRemove,
];

/// State of a client that uses the extensions.
pub(super) struct KeeperClient {
    /// Separate from the client's own generator, whose sequence must not depend on the extensions.
    prng: Prng,
    /// Whether the server of the current connection has advertised the reads.
    pub(super) has_reads: bool,
    /// Whether that server has also advertised the writes.
    has_writes: bool,
}

impl KeeperClient {
    pub(super) fn new(prng: Prng) -> Self {
        Self {
            prng,
            has_reads: false,
            has_writes: false,
        }
    }

    pub(super) fn forget_flags(&mut self) {
        (self.has_reads, self.has_writes) = (false, false);
    }

    /// Returns a write whose first operation is on `unique_path`.
    fn draw_write(&mut self, unique_path: String) -> KeeperWrite {
        let is_multi = self.prng.one_in(2);
        // `CheckStat` would always fail on the unique path, which does not exist.
        let on_missing = WRITES.into_iter().filter(|op| *op != KeeperOp::CheckStat);
        let first = *self.prng.pick(&on_missing.collect::<Vec<_>>());
        let mut ops = vec![(first, unique_path)];
        if is_multi {
            let parents = &SUBTREE[..self.prng.below(4) as usize];
            let create = |path: &&str| (KeeperOp::CreateIfNotExists, (*path).to_owned());
            ops.extend(parents.iter().map(create));
            for _ in 0..self.prng.below(4) {
                let path = (*self.prng.pick(&SUBTREE)).to_owned();
                ops.push((*self.prng.pick(&WRITES), path));
            }
        }
        KeeperWrite { ops, is_multi }
    }

    fn encode_write(&mut self, (op, path): &(KeeperOp, String), out: &mut Writer<'_>) {
        if *op == KeeperOp::CreateIfNotExists {
            let is_unique = path.starts_with(UNIQUE_PATH_PREFIX);
            let record = CreateRequest {
                path: path.clone(),
                data: is_unique.then(|| path.clone().into()),
                acl: Some(Acl::open()),
                flags: 0,
            };
            return record.encode(out);
        }
        out.string(path);
        match op {
            KeeperOp::RemoveRecursive => out.int(*self.prng.pick(&[2, 1000, 1000])),
            // Version -1, and a `Stat` whose fields are all -1.
            KeeperOp::CheckStat => out.raw(&[0xff; 4 + 68]),
            _ => out.int(-1),
        }
    }
}

/// Request with write extensions: each operation with its path.
#[derive(Debug)]
pub(super) struct KeeperWrite {
    ops: Vec<(KeeperOp, String)>,
    is_multi: bool,
}

impl KeeperWrite {
    /// Returns true if `from` is a well-formed response body for this request.
    fn is_response(&self, from: &mut Reader<'_>) -> Result<bool, DecodeError> {
        let mut error_count = 0;
        for (op, path) in &self.ops {
            if self.is_multi {
                let kind = MultiHeader::decode(from)?.kind;
                if kind == OpCode::Error.code() {
                    from.int("err")?;
                    error_count += 1;
                    continue;
                }
                if kind != op.code() {
                    return Ok(false);
                }
            }
            if *op == KeeperOp::CreateIfNotExists && from.str("path")? != *path {
                return Ok(false);
            }
        }
        let has_end = !self.is_multi || MultiHeader::decode(from)? == MultiHeader::END;
        Ok(has_end && from.is_empty() && [0, self.ops.len()].contains(&error_count))
    }
}

impl Client {
    /// Returns the request for the feature flags, if the client uses the extensions.
    pub(super) fn request_keeper_flags(&mut self) -> Vec<u8> {
        match self.keeper {
            Some(_) => self.read(OpCode::GetData, FEATURE_FLAGS, false),
            None => Vec::new(),
        }
    }

    /// Handles the response to that request. `NoNode` means that the server has no extensions.
    pub(super) fn on_keeper_flags(
        &mut self,
        err: ErrorCode,
        from: &mut Reader<'_>,
        checks: &mut CheckerState,
    ) {
        if let Some(keeper) = self.keeper.as_mut().filter(|_| err == ErrorCode::Ok) {
            let flags = from.buffer("data").expect("the response contains data");
            let reads = FeatureFlag::encode(&FeatureFlag::READS);
            keeper.has_reads = true;
            keeper.has_writes = flags.as_deref() != Some(&reads[..]);
            checks.coverage.keeper_writes_withheld += u64::from(!keeper.has_writes);
        }
    }

    /// Sometimes returns a request that uses an advertised extension.
    pub(super) fn next_keeper_request(&mut self) -> Option<Vec<u8>> {
        let keeper = self.keeper.as_mut().filter(|keeper| keeper.has_reads)?;
        match keeper.prng.below(12) {
            0 => Some(self.list_as_keeper()),
            1..=4 if keeper.has_writes && !self.mostly_reads => self.write_as_keeper(),
            _ => None,
        }
    }

    /// Returns one of the list operations. The response to a filtered list starts like that to
    /// getChildren2, and is checked as one.
    fn list_as_keeper(&mut self) -> Vec<u8> {
        let choice = self
            .keeper
            .as_mut()
            .map_or(0, |keeper| keeper.prng.below(5));
        let (op, arguments): (_, &[u8]) = match choice {
            0 | 1 => (KeeperOp::FilteredList, &[1]),
            2 | 3 => (KeeperOp::FilteredListWithStatsAndData, &[0, 1, 0]),
            _ => {
                let frame = self.encode_and_track_request(
                    OpCode::GetAllChildrenNumber,
                    SUBTREE[0],
                    false,
                    |out| {
                        out.string(SUBTREE[0]);
                        out.int(20);
                    },
                );
                return with_opcode(frame, KeeperOp::ListRecursive);
            }
        };

        let watch = choice % 2 == 1;
        let frame = self.encode_and_track_request(
            OpCode::GetChildren2,
            SEQUENTIAL_PARENT_PATH,
            watch,
            |out| {
                out.string(SEQUENTIAL_PARENT_PATH);
                out.bool(watch);
                out.raw(arguments);
            },
        );
        with_opcode(frame, op)
    }

    fn write_as_keeper(&mut self) -> Option<Vec<u8>> {
        self.name_counter += 1;
        let path = format!("{UNIQUE_PATH_PREFIX}{}-{}", self.number, self.name_counter);
        let keeper = self.keeper.as_mut()?;
        let write = keeper.draw_write(path.clone());

        let mut body = Vec::new();
        let mut out = Writer::new(&mut body);
        for op in &write.ops {
            if write.is_multi {
                let header = MultiHeader {
                    kind: op.0.code(),
                    done: false,
                    err: -1,
                };
                header.encode(&mut out);
            }
            keeper.encode_write(op, &mut out);
        }
        if write.is_multi {
            MultiHeader::END.encode(&mut out);
        }

        // The write is recorded as a multi, which is the type of its transaction.
        let mut frame =
            self.encode_and_track_request(OpCode::Multi, &path, false, |out| out.raw(&body));
        if !write.is_multi {
            frame = with_opcode(frame, write.ops[0].0);
        }

        let pending = self.pending.back_mut()?;
        pending.data = Some(Bytes::from(path));
        pending.keeper_write = Some(write);
        Some(frame)
    }

    /// Checks the response to a write extension. A leader without the extensions returns
    /// `MarshallingError`, so that error shows that the write was forwarded to one.
    pub(super) fn check_keeper_response(
        &self,
        pending: &PendingRequest,
        err: ErrorCode,
        from: &mut Reader<'_>,
        checks: &mut CheckerState,
    ) {
        let Some(write) = &pending.keeper_write else {
            return;
        };
        checks.coverage.keeper_writes += 1;
        let is_valid = match err {
            ErrorCode::Ok => write.is_response(from) == Ok(true),
            ErrorCode::MarshallingError | ErrorCode::Unimplemented => false,
            _ => from.is_empty(),
        };
        if !is_valid {
            let evidence = format!("{pending:?} got an invalid response with the code {err}");
            self.report_violation(checks, "KeeperResponse", evidence);
        }
    }
}

/// Replaces the opcode of a request frame.
fn with_opcode(mut frame: Vec<u8>, op: KeeperOp) -> Vec<u8> {
    frame[8..12].copy_from_slice(&op.code().to_be_bytes());
    frame
}
