//! Generates benchmark requests and encodes them directly into the output buffer.

use std::fmt::Write as _;

use serde::{Deserialize, Serialize};
use zkd_proto::jute::{Record, Writer};
use zkd_proto::prng::Prng;
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::MultiHeader;

/// Kind of requests that benchmark clients send.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Workload {
    /// `getData` of a random znode.
    Read,
    /// `setData` on a random znode.
    Write,
    /// `create` of a new znode.
    Create,
    /// Reads and writes in the ratio `reads` to `writes`.
    Mix {
        /// Relative weight of reads.
        reads: u32,
        /// Relative weight of writes.
        writes: u32,
    },
    /// An atomic `multi` of several writes.
    Multi {
        /// Number of writes per `multi`.
        parts: u32,
    },
    /// `getChildren` of the parent of all benchmark znodes.
    Children,
}

/// Generator and encoder of the requests of a workload.
#[derive(Debug)]
pub(crate) struct RequestGenerator {
    work: Workload,
    root: String,
    keys: u64,
    data: Vec<u8>,
    created: u64,
    rng: Prng,
    /// Path of the request being encoded.
    path: String,
}

impl RequestGenerator {
    /// Creates a generator for `keys` znodes under `root`, each with `size` bytes of data. `seed`
    /// determines all random choices.
    pub(crate) fn new(work: Workload, root: &str, keys: u64, size: usize, seed: u64) -> Self {
        // Use random letters, so that the data is not trivially compressible.
        let mut rng = Prng::new(seed);
        let data = (0..size).map(|_| b'a' + (rng.below(26) as u8)).collect();
        Self {
            work,
            root: root.to_owned(),
            keys,
            data,
            created: 0,
            rng,
            path: String::new(),
        }
    }

    /// Returns true if the znodes must exist before the workload starts.
    pub(crate) fn needs_existing_znodes(&self) -> bool {
        self.work != Workload::Create
    }

    /// Encodes the next request of the workload, starting at its opcode.
    pub(crate) fn put_next_request(&mut self, out: &mut Vec<u8>) {
        match self.work {
            Workload::Read => self.put_read(out),
            Workload::Write => self.put_write(out),
            Workload::Create => {
                self.created += 1;
                self.put_create(self.created - 1, 'c', out);
            }
            Workload::Mix { reads, writes } => {
                if self.rng.below(u64::from(reads + writes)) < u64::from(reads) {
                    self.put_read(out);
                } else {
                    self.put_write(out);
                }
            }
            Workload::Multi { parts } => {
                let mut writer = Writer::new(out);
                writer.int(OpCode::Multi.code());
                for _ in 0..parts {
                    let header = MultiHeader {
                        kind: OpCode::SetData.code(),
                        done: false,
                        err: -1,
                    };
                    header.encode(&mut Writer::new(out));
                    self.pick_random_key();
                    self.put_set_data_body(out);
                }
                MultiHeader::END.encode(&mut Writer::new(out));
            }
            Workload::Children => {
                let mut writer = Writer::new(out);
                writer.int(OpCode::GetChildren.code());
                writer.string(&self.root);
                writer.bool(false);
            }
        }
    }

    /// Encodes the creation of one of the znodes that the workload needs
    /// ([`Self::needs_existing_znodes`]).
    pub(crate) fn put_create_key(&mut self, number: u64, out: &mut Vec<u8>) {
        self.put_create(number, 'k', out);
    }

    /// Encodes the creation of a parent znode in a large data tree.
    pub(crate) fn put_parent(&mut self, number: u64, out: &mut Vec<u8>) {
        self.put_create(number, 'p', out);
    }

    /// Encodes the creation of a leaf znode under `parent`.
    pub(crate) fn put_leaf(&mut self, parent: u64, number: u64, out: &mut Vec<u8>) {
        self.set_leaf_path(parent, number);
        self.put_create_path(out);
    }

    /// Encodes a `getData` of a leaf znode.
    pub(crate) fn put_read_leaf(&mut self, parent: u64, number: u64, out: &mut Vec<u8>) {
        self.set_leaf_path(parent, number);
        self.put_read_path(out);
    }

    /// Encodes a `setData` on a leaf znode.
    pub(crate) fn put_write_leaf(&mut self, parent: u64, number: u64, out: &mut Vec<u8>) {
        Writer::new(out).int(OpCode::SetData.code());
        self.set_leaf_path(parent, number);
        self.put_set_data_body(out);
    }

    /// Encodes the creation of the benchmark's root znode.
    pub(crate) fn put_root(&self, out: &mut Vec<u8>) {
        let mut writer = Writer::new(out);
        writer.int(OpCode::Create.code());
        writer.string(&self.root);
        writer.buffer(Some(b""));
        put_open_acl(&mut writer);
    }

    /// Encodes the deletion of the znode with this number and name prefix or, for `None`, of the
    /// root.
    pub(crate) fn put_delete(&mut self, key: Option<(u64, char)>, out: &mut Vec<u8>) {
        let mut writer = Writer::new(out);
        writer.int(OpCode::Delete.code());
        match key {
            Some((number, kind)) => {
                self.set_path(number, kind);
                writer.string(&self.path);
            }
            None => writer.string(&self.root),
        }
        writer.int(-1);
    }

    /// Encodes a `sync` request. After its response, the session sees all earlier writes.
    pub(crate) fn put_sync(&self, out: &mut Vec<u8>) {
        let mut writer = Writer::new(out);
        writer.int(OpCode::Sync.code());
        writer.string(&self.root);
    }

    /// Returns the number of znodes that the `Create` workload has requested.
    pub(crate) fn created(&self) -> u64 {
        self.created
    }

    /// Encodes a `getData` of the root znode that sets a watch.
    pub(crate) fn put_watch_root(&self, out: &mut Vec<u8>) {
        let mut writer = Writer::new(out);
        writer.int(OpCode::GetData.code());
        writer.string(&self.root);
        writer.bool(true);
    }

    /// Encodes a `setData` on the root znode.
    pub(crate) fn put_write_root(&self, out: &mut Vec<u8>) {
        let mut writer = Writer::new(out);
        writer.int(OpCode::SetData.code());
        writer.string(&self.root);
        writer.buffer(Some(&self.data));
        writer.int(-1);
    }

    /// Encodes the creation of an ephemeral znode.
    pub(crate) fn put_ephemeral(&mut self, number: u64, out: &mut Vec<u8>) {
        self.set_path(number, 'e');
        let mut writer = Writer::new(out);
        writer.int(OpCode::Create.code());
        writer.string(&self.path);
        writer.buffer(Some(&self.data));
        put_open_acl_with_flags(&mut writer, 1);
    }

    fn put_read(&mut self, out: &mut Vec<u8>) {
        self.pick_random_key();
        self.put_read_path(out);
    }

    fn put_read_path(&self, out: &mut Vec<u8>) {
        let mut writer = Writer::new(out);
        writer.int(OpCode::GetData.code());
        writer.string(&self.path);
        writer.bool(false);
    }

    fn put_write(&mut self, out: &mut Vec<u8>) {
        Writer::new(out).int(OpCode::SetData.code());
        self.pick_random_key();
        self.put_set_data_body(out);
    }

    /// Encodes the body of a `setData` request that accepts any version.
    fn put_set_data_body(&self, out: &mut Vec<u8>) {
        let mut writer = Writer::new(out);
        writer.string(&self.path);
        writer.buffer(Some(&self.data));
        writer.int(-1);
    }

    fn put_create(&mut self, number: u64, kind: char, out: &mut Vec<u8>) {
        self.set_path(number, kind);
        self.put_create_path(out);
    }

    fn put_create_path(&self, out: &mut Vec<u8>) {
        let mut writer = Writer::new(out);
        writer.int(OpCode::Create.code());
        writer.string(&self.path);
        writer.buffer(Some(&self.data));
        put_open_acl(&mut writer);
    }

    fn pick_random_key(&mut self) {
        let number = self.rng.below(self.keys);
        self.set_path(number, 'k');
    }

    fn set_path(&mut self, number: u64, kind: char) {
        self.path.clear();
        // Writing into a String cannot fail.
        let _ = write!(self.path, "{}/{kind}{number:07}", self.root);
    }

    fn set_leaf_path(&mut self, parent: u64, number: u64) {
        self.path.clear();
        let _ = write!(self.path, "{}/p{parent:07}/n{number:07}", self.root);
    }
}

/// Encodes the ACL `world:anyone` with all permissions, and the flags of a persistent znode.
fn put_open_acl(writer: &mut Writer<'_>) {
    put_open_acl_with_flags(writer, 0);
}

fn put_open_acl_with_flags(writer: &mut Writer<'_>, flags: i32) {
    writer.int(1);
    writer.int(31);
    writer.string("world");
    writer.string("anyone");
    writer.int(flags);
}

#[cfg(test)]
mod tests {
    use zkd_proto::jute::Reader;
    use zkd_proto::record::proto::{CreateRequest, PathWatchRequest, SetDataRequest};

    use super::*;

    fn first_request(work: Workload) -> (i32, Vec<u8>) {
        let mut out = Vec::new();
        RequestGenerator::new(work, "/b", 10, 3, 1).put_next_request(&mut out);
        let mut reader = Reader::new(&out);
        let op = reader.int("op").unwrap();
        (op, out[4..].to_vec())
    }

    #[test]
    fn requests_decode_as_jute_records() {
        let (op, body) = first_request(Workload::Read);
        let read = PathWatchRequest::decode(&mut Reader::new(&body)).unwrap();
        assert!(op == 4 && read.path.starts_with("/b/k000000") && !read.watch);
        let (op, body) = first_request(Workload::Write);
        let set = SetDataRequest::decode(&mut Reader::new(&body)).unwrap();
        assert!(op == 5 && set.version == -1 && set.data.unwrap().len() == 3);
        let (op, body) = first_request(Workload::Create);
        let create = CreateRequest::decode(&mut Reader::new(&body)).unwrap();
        assert!(op == 1 && create.path == "/b/c0000000" && create.flags == 0);
        assert_eq!(create.acl.unwrap()[0].perms, 31);
    }

    #[test]
    fn multi_has_its_operations_and_terminator() {
        let (op, body) = first_request(Workload::Multi { parts: 2 });
        assert_eq!(op, OpCode::Multi.code());
        let mut reader = Reader::new(&body);
        for _ in 0..2 {
            assert_eq!(MultiHeader::decode(&mut reader).unwrap().kind, 5);
            SetDataRequest::decode(&mut reader).unwrap();
        }
        assert_eq!(MultiHeader::decode(&mut reader).unwrap(), MultiHeader::END);
        assert!(reader.is_empty());
    }
}
