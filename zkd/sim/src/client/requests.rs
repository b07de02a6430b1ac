//! Generates the requests of a simulated client.

use bytes::Bytes;
use zkd_proto::client;
use zkd_proto::ids::Xid;
use zkd_proto::jute::{Record, Writer};
use zkd_proto::record::data::Acl;
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::{
    AddWatchRequest, CreateRequest, MultiHeader, PathVersionRequest, PathWatchRequest,
    ReconfigRequest, SetDataRequest, SetWatches2, xid,
};

use super::{Client, PendingRequest};
use crate::operator::SMALL_MAX_BUFFER;

/// Znodes that all clients read and write.
const SHARED_PATHS: [&str; 4] = ["/k0", "/k1", "/k2", "/k3"];
/// Parent of the sequential znodes.
pub(super) const SEQUENTIAL_PARENT_PATH: &str = "/s";
/// Two znodes that are always written together in one multi.
pub(super) const ATOMIC_PAIR_PATHS: [&str; 2] = ["/pa", "/pb"];
/// Ephemeral znode that all clients try to create.
pub(super) const LOCK: &str = "/lock";
/// Path of every create with `INVALID_FLAGS`, and of no other request.
pub(super) const INVALID_CREATE_PATH: &str = "/invalid";
/// Flags that name no create mode.
const INVALID_FLAGS: i32 = 98;

impl Client {
    /// Returns a ping request.
    pub(crate) fn ping(&self) -> Vec<u8> {
        client::request(xid::PING, OpCode::Ping, |_| ())
    }

    /// Returns a closeSession request.
    pub(crate) fn close_session(&mut self) -> Vec<u8> {
        self.encode_and_track_request(OpCode::CloseSession, "", false, |_| ())
    }

    /// Returns a reconfig request.
    pub(crate) fn reconfigure(&mut self, change: &ReconfigRequest) -> Vec<u8> {
        self.encode_and_track_request(OpCode::Reconfig, zkd_proto::path::CONFIG, false, |out| {
            change.encode(out)
        })
    }

    /// Returns the request that re-registers the previous connection's watches.
    pub(super) fn set_watches(&mut self, request: &SetWatches2) -> Vec<u8> {
        self.request_with_xid(xid::SET_WATCHES, OpCode::SetWatches2, "", false, |out| {
            request.encode(out);
        })
    }

    /// Returns a random number of new requests, up to the pipeline depth.
    pub(crate) fn next_requests(&mut self) -> Vec<u8> {
        let mut bytes = Vec::new();
        while self.attached
            && self.pending.len() < self.pipeline_depth
            && !self.prng.one_in(self.end_turn_one_in)
        {
            bytes.extend(self.next_request());
        }
        bytes
    }

    /// Returns the rare requests of an idle client, which takes and releases the lock.
    pub(crate) fn compete_for_lock(&mut self) -> Vec<u8> {
        if !self.holds_lock() && self.prng.one_in(12) {
            return self.create(LOCK, 1);
        }
        if self.prng.one_in(60) && self.ephemerals.remove(LOCK) {
            return self.delete(LOCK);
        }
        Vec::new()
    }

    /// Returns a read whose response shows the server's zxid.
    pub(crate) fn zxid_probe_request(&mut self) -> Vec<u8> {
        self.read(OpCode::Exists, "/", false)
    }

    /// Returns a few writes, ignoring the pipeline depth, followed by a read.
    pub(crate) fn write_burst_requests(&mut self) -> Vec<u8> {
        let count = self.prng.between(1, 5);
        let mut bytes = Vec::new();
        for _ in 0..count {
            let path = (*self.prng.pick(&SHARED_PATHS)).to_owned();
            bytes.extend(match self.prng.below(4) {
                0 => self.create(&format!("{SEQUENTIAL_PARENT_PATH}/n-"), 2),
                1 | 2 if self.sends_invalid => self.create(INVALID_CREATE_PATH, INVALID_FLAGS),
                _ => self.set(&path),
            });
        }
        bytes.extend(self.read_pair());
        bytes
    }

    fn next_request(&mut self) -> Vec<u8> {
        if let Some(request) = self.next_keeper_request() {
            return request;
        }

        let shared = (*self.prng.pick(&SHARED_PATHS)).to_owned();
        let watch = self.prng.one_in(2);
        if self.mostly_reads && !self.prng.one_in(30) {
            return match self.prng.one_in(2) {
                true => self.sync(&shared),
                false => self.read(OpCode::GetData, &shared, watch),
            };
        }

        match self.prng.below(26) {
            0..=4 => self.set(&shared),
            5..=8 => self.read(OpCode::GetData, &shared, watch),
            9 | 10 => self.read(OpCode::Exists, &shared, watch),
            11 => self.create(&shared, 0),
            12 => self.delete(&shared),
            13 | 14 => self.create(&format!("{SEQUENTIAL_PARENT_PATH}/n-"), 2),
            15 if self.name_counter.is_multiple_of(2) => self.create(LOCK, 1),
            15 => {
                self.name_counter += 1;
                self.create(&format!("/e{}-{}", self.number, self.name_counter), 1)
            }
            16 => self.check_or_delete_ephemeral(),
            17 => self.create(SEQUENTIAL_PARENT_PATH, 0),
            18 | 19 => self.sync(&shared),
            20 => self.write_pair(),
            21 => self.read_pair(),
            22 | 23 => self.read(OpCode::GetChildren2, SEQUENTIAL_PARENT_PATH, watch),
            24 => self.add_watch(&shared, false),
            _ => self.add_watch(SEQUENTIAL_PARENT_PATH, true),
        }
    }

    /// Returns a request that checks or deletes one of the session's ephemerals.
    fn check_or_delete_ephemeral(&mut self) -> Vec<u8> {
        let mine: Vec<_> = self.ephemerals.iter().cloned().collect();
        if mine.is_empty() {
            return self.read(OpCode::Exists, SEQUENTIAL_PARENT_PATH, false);
        }
        let path = self.prng.pick(&mine).clone();
        if self.prng.one_in(3) {
            self.ephemerals.remove(&path);
            self.delete(&path)
        } else {
            self.read(OpCode::Exists, &path, false)
        }
    }

    /// Encodes a request with the next xid, and records it as pending.
    pub(super) fn encode_and_track_request(
        &mut self,
        op: OpCode,
        path: &str,
        watch: bool,
        body: impl FnOnce(&mut Writer<'_>),
    ) -> Vec<u8> {
        let number = Xid(self.next_xid);
        self.next_xid += 1;
        self.request_with_xid(number, op, path, watch, body)
    }

    fn request_with_xid(
        &mut self,
        xid: Xid,
        op: OpCode,
        path: &str,
        watch: bool,
        body: impl FnOnce(&mut Writer<'_>),
    ) -> Vec<u8> {
        let frame = client::request(xid, op, body);
        self.pending.push_back(PendingRequest {
            xid,
            op,
            may_be_oversized: frame.len() - 4 > SMALL_MAX_BUFFER,
            path: path.to_owned(),
            flag: watch,
            data: None,
            watermark: None,
            keeper_write: None,
        });
        frame
    }

    /// Encodes a request that writes `value`, and records it as pending.
    fn encode_and_track_write(
        &mut self,
        (op, path): (OpCode, &str),
        watch: bool,
        value: Bytes,
        body: impl FnOnce(&mut Writer<'_>),
    ) -> Vec<u8> {
        let bytes = self.encode_and_track_request(op, path, watch, body);
        let pending = self.pending.back_mut();
        pending.expect("the request was just queued").data = Some(value);
        bytes
    }

    pub(crate) fn read(&mut self, op: OpCode, path: &str, watch: bool) -> Vec<u8> {
        let record = PathWatchRequest {
            path: path.to_owned(),
            watch,
        };
        self.encode_and_track_request(op, path, watch, |out| record.encode(out))
    }

    pub(crate) fn sync(&mut self, path: &str) -> Vec<u8> {
        self.encode_and_track_request(OpCode::Sync, path, false, |out| out.string(path))
    }

    /// Returns a setData request, which is sometimes conditional on the version of the last read.
    fn set(&mut self, path: &str) -> Vec<u8> {
        let known = self.versions.get(path).copied();
        let value = self.unique_value();
        let record = SetDataRequest {
            path: path.to_owned(),
            data: Some(value.clone()),
            version: known.filter(|_| self.prng.one_in(3)).unwrap_or(-1),
        };
        let target = (OpCode::SetData, path);
        self.encode_and_track_write(target, false, value, |out| record.encode(out))
    }

    fn delete(&mut self, path: &str) -> Vec<u8> {
        let record = PathVersionRequest {
            path: path.to_owned(),
            version: -1,
        };
        self.encode_and_track_request(OpCode::Delete, path, false, |out| record.encode(out))
    }

    /// Returns a create request. `flags` is 0 for persistent, 1 for ephemeral and 2 for sequential.
    pub(crate) fn create(&mut self, path: &str, flags: i32) -> Vec<u8> {
        let value = self.unique_value();
        let record = CreateRequest {
            path: path.to_owned(),
            data: Some(value.clone()),
            acl: Some(Acl::open()),
            flags,
        };
        let target = (OpCode::Create, path);
        self.encode_and_track_write(target, flags & 1 == 1, value, |out| record.encode(out))
    }

    fn add_watch(&mut self, path: &str, recursive: bool) -> Vec<u8> {
        let record = AddWatchRequest {
            path: path.to_owned(),
            mode: i32::from(recursive),
        };
        self.encode_and_track_request(OpCode::AddWatch, path, recursive, |out| record.encode(out))
    }

    /// Returns a multi that creates both znodes of the pair, or sets them to one value. Sometimes
    /// the second set must fail, and then the first must not take effect either.
    fn write_pair(&mut self) -> Vec<u8> {
        let op = if self.prng.one_in(4) {
            OpCode::Create
        } else {
            OpCode::SetData
        };
        let value = self.unique_value();
        let fails = self.prng.one_in(4);

        let target = (OpCode::Multi, ATOMIC_PAIR_PATHS[0]);
        self.encode_and_track_write(target, false, value.clone(), |out| {
            for path in ATOMIC_PAIR_PATHS {
                MultiHeader {
                    kind: op.code(),
                    done: false,
                    err: -1,
                }
                .encode(out);

                let path = path.to_owned();
                let data = Some(value.clone());
                if op == OpCode::Create {
                    CreateRequest {
                        path,
                        data,
                        acl: Some(Acl::open()),
                        flags: 0,
                    }
                    .encode(out);
                } else {
                    SetDataRequest {
                        version: if fails && path == ATOMIC_PAIR_PATHS[1] {
                            i32::MAX
                        } else {
                            -1
                        },
                        path,
                        data,
                    }
                    .encode(out);
                }
            }
            MultiHeader::END.encode(out);
        })
    }

    fn read_pair(&mut self) -> Vec<u8> {
        self.encode_and_track_request(OpCode::MultiRead, ATOMIC_PAIR_PATHS[0], false, |out| {
            for path in ATOMIC_PAIR_PATHS {
                MultiHeader {
                    kind: OpCode::GetData.code(),
                    done: false,
                    err: -1,
                }
                .encode(out);
                PathWatchRequest {
                    path: path.to_owned(),
                    watch: false,
                }
                .encode(out);
            }
            MultiHeader::END.encode(out);
        })
    }

    /// Returns a unique value. Some values are large, and some of those consist mostly of zeros,
    /// like the data that a crash leaves.
    fn unique_value(&mut self) -> Bytes {
        self.name_counter += 1;
        let mut value = format!("{}-{}", self.number, self.name_counter).into_bytes();
        if self.prng.one_in(16) {
            let width = usize::try_from(self.prng.between(500, 6_000)).expect("at most 6,000");
            let filling = if self.prng.one_in(2) { b'.' } else { 0 };
            value.resize(width, filling);
        }
        value.into()
    }
}
