//! Model of the script's subtree, which encodes each request and predicts its response. It shares
//! no logic with zkd's data tree, so that a defect there cannot hide itself.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Debug;

use bytes::Bytes;
use zkd_proto::ids::{SessionId, Zxid};
use zkd_proto::jute::{Reader, Record, Writer};
use zkd_proto::record::data::{Acl, Stat};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::{
    AclResponse, CreateRequest, DataResponse, MultiHeader, SetAclRequest,
};

use super::ProbeError;
use super::script::{EPHEMERAL, RelativePath, SEQUENTIAL, ScriptRequest};

/// Length of a new znode's data.
const INITIAL_LENGTH: usize = 5;
/// Result of the operations of a multi that follow the failed one.
const RUNTIME_INCONSISTENCY: i32 = -2;

#[derive(Debug, Default)]
struct ModelZnode {
    /// The `Stat` without its times.
    stat: Stat,
    acl: Vec<Acl>,
    /// Number of children that were ever created, which is the next sequence number.
    created_count: u32,
}

/// The state that the acknowledged writes of one session must have produced.
#[derive(Debug)]
pub(super) struct SubtreeModel {
    root: String,
    session: SessionId,
    znodes: BTreeMap<String, ModelZnode>,
    /// The time of each transaction, from the first `Stat` that showed it.
    times: HashMap<Zxid, i64>,
}

/// Fails with both values if they differ.
pub(super) fn compare<T: Debug + PartialEq>(
    what: &str,
    got: T,
    wanted: T,
) -> Result<(), ProbeError> {
    if got == wanted {
        return Ok(());
    }
    Err(ProbeError::Wrong(format!(
        "{what} {got:?} instead of {wanted:?}"
    )))
}

/// Returns the data of this length. Longer data has every byte value.
fn data_of(length: usize) -> Bytes {
    (length..2 * length).map(|number| number as u8).collect()
}

impl ScriptRequest {
    /// Returns the request's type and its znode.
    pub(super) fn target(self) -> (OpCode, RelativePath) {
        match self {
            Self::Create(path, _) => (OpCode::Create, path),
            Self::SetData(path, ..) => (OpCode::SetData, path),
            Self::SetAcl(path, ..) => (OpCode::SetAcl, path),
            Self::Delete(path, _) => (OpCode::Delete, path),
            Self::Check(path, _) => (OpCode::Check, path),
            Self::Multi(_) => (OpCode::Multi, ""),
            Self::GetData(path, _) => (OpCode::GetData, path),
            Self::Exists(path, _) => (OpCode::Exists, path),
            Self::GetChildren(path, _) => (OpCode::GetChildren, path),
            Self::GetChildren2(path, _) => (OpCode::GetChildren2, path),
            Self::GetAcl(path) => (OpCode::GetAcl, path),
        }
    }
}

/// Verifies the results of a multi whose `Check` must fail with `code`.
pub(super) fn verify_failed_multi(
    parts: &[ScriptRequest],
    code: i32,
    from: &mut Reader<'_>,
) -> Result<(), ProbeError> {
    let mut other_code = 0;
    for part in parts {
        compare(
            "result type",
            MultiHeader::decode(from)?.kind,
            OpCode::Error.code(),
        )?;
        let mut wanted = other_code;
        if matches!(part, ScriptRequest::Check(..)) {
            (wanted, other_code) = (code, RUNTIME_INCONSISTENCY);
        }
        compare("result code", from.int("err")?, wanted)?;
    }
    Ok(())
}

impl SubtreeModel {
    pub(super) fn new(root: String, session: SessionId) -> Self {
        Self {
            root,
            session,
            znodes: BTreeMap::new(),
            times: HashMap::new(),
        }
    }

    pub(super) fn absolute(&self, path: &str) -> String {
        format!("{}{path}", self.root)
    }

    pub(super) fn encode(&self, request: ScriptRequest, out: &mut Writer<'_>) {
        let path = self.absolute(request.target().1);
        match request {
            ScriptRequest::Create(_, flags) => {
                let data = Some(data_of(INITIAL_LENGTH));
                let acl = Some(Acl::open());
                CreateRequest {
                    path,
                    data,
                    acl,
                    flags,
                }
                .encode(out);
            }
            ScriptRequest::SetData(_, length, version) => {
                out.string(&path);
                out.buffer(Some(&data_of(length)));
                out.int(version);
            }
            ScriptRequest::SetAcl(_, perms, version) => {
                let acl = Some(vec![Acl::world(perms)]);
                SetAclRequest { path, acl, version }.encode(out);
            }
            ScriptRequest::Delete(_, version) | ScriptRequest::Check(_, version) => {
                out.string(&path);
                out.int(version);
            }
            ScriptRequest::Multi(parts) => {
                for part in parts {
                    let kind = part.target().0.code();
                    MultiHeader {
                        kind,
                        done: false,
                        err: -1,
                    }
                    .encode(out);
                    self.encode(*part, out);
                }
                MultiHeader::END.encode(out);
            }
            ScriptRequest::GetData(_, watch)
            | ScriptRequest::Exists(_, watch)
            | ScriptRequest::GetChildren(_, watch)
            | ScriptRequest::GetChildren2(_, watch) => {
                out.string(&path);
                out.bool(watch);
            }
            ScriptRequest::GetAcl(_) => out.string(&path),
        }
    }

    /// Applies a request that succeeded at `zxid`, and verifies the body of its response.
    pub(super) fn apply(
        &mut self,
        request: ScriptRequest,
        zxid: Zxid,
        from: &mut Reader<'_>,
    ) -> Result<(), ProbeError> {
        let path = request.target().1;
        match request {
            ScriptRequest::Create(_, flags) => {
                let created = self.create(path, flags, zxid);
                return compare("path", from.string("path")?, self.absolute(&created));
            }
            ScriptRequest::Delete(..) => {
                self.znodes.remove(path);
                self.change_parent(path, -1, zxid);
                return Ok(());
            }
            ScriptRequest::Check(..) => return Ok(()),
            ScriptRequest::Multi(parts) => {
                for part in parts {
                    compare(
                        "result type",
                        MultiHeader::decode(from)?.kind,
                        part.target().0.code(),
                    )?;
                    self.apply(*part, zxid, from)?;
                }
                return compare("end of the results", MultiHeader::decode(from)?.done, true);
            }
            ScriptRequest::SetData(_, length, _) => {
                let stat = &mut self.znode(path).stat;
                stat.mzxid = zxid;
                stat.data_length = length as i32;
                stat.version += 1;
            }
            ScriptRequest::SetAcl(_, perms, _) => {
                let znode = self.znode(path);
                znode.acl = vec![Acl::world(perms)];
                znode.stat.aversion += 1;
            }
            ScriptRequest::GetData(..) => {
                let response = DataResponse::decode(from)?;
                if response.data != Some(data_of(self.znode(path).stat.data_length as usize)) {
                    return Err(ProbeError::Wrong(
                        "data that was not the last written".to_owned(),
                    ));
                }
                return self.verify_stat(path, response.stat);
            }
            ScriptRequest::GetAcl(_) => {
                let response = AclResponse::decode(from)?;
                compare("ACL", &response.acl, &self.znode(path).acl)?;
                return self.verify_stat(path, response.stat);
            }
            ScriptRequest::GetChildren(..) => return self.verify_children(path, from),
            ScriptRequest::GetChildren2(..) => self.verify_children(path, from)?,
            ScriptRequest::Exists(..) => {}
        }

        self.verify_stat(path, Stat::decode(from)?)
    }

    fn znode(&mut self, path: &str) -> &mut ModelZnode {
        self.znodes.entry(path.to_owned()).or_default()
    }

    /// Adds a znode, and returns its relative path.
    fn create(&mut self, path: &str, flags: i32, zxid: Zxid) -> String {
        let mut created = path.to_owned();
        if let Some(parent) = self.change_parent(path, 1, zxid) {
            if flags & SEQUENTIAL != 0 {
                created = format!("{path}{:010}", parent.created_count);
            }
            parent.created_count += 1;
        }

        let stat = Stat {
            czxid: zxid,
            mzxid: zxid,
            pzxid: zxid,
            data_length: INITIAL_LENGTH as i32,
            ephemeral_owner: match flags & EPHEMERAL {
                0 => SessionId::NONE,
                _ => self.session,
            },
            ..Stat::default()
        };
        *self.znode(&created) = ModelZnode {
            stat,
            acl: Acl::open(),
            created_count: 0,
        };
        created
    }

    /// Records that the parent of `path` has `added` more children. The root has no parent.
    fn change_parent(&mut self, path: &str, added: i32, zxid: Zxid) -> Option<&mut ModelZnode> {
        let parent = self.znode(path.rsplit_once('/')?.0);
        parent.stat.num_children += added;
        parent.stat.cversion += 1;
        parent.stat.pzxid = zxid;
        Some(parent)
    }

    fn verify_children(&self, path: &str, from: &mut Reader<'_>) -> Result<(), ProbeError> {
        let mut got = Vec::new();
        for _ in 0..from.int("children")? {
            got.push(from.string("child")?);
        }
        got.sort_unstable();
        let all = self
            .znodes
            .keys()
            .filter_map(|other| other.rsplit_once('/'));
        let children = all.filter(|(parent, _)| *parent == path);
        compare(
            "children",
            got,
            children.map(|(_, name)| name.to_owned()).collect(),
        )
    }

    fn verify_stat(&mut self, path: &str, got: Stat) -> Result<(), ProbeError> {
        let wanted = self.znode(path).stat;
        compare("czxid", got.czxid, wanted.czxid)?;
        compare("mzxid", got.mzxid, wanted.mzxid)?;
        compare("pzxid", got.pzxid, wanted.pzxid)?;
        compare("version", got.version, wanted.version)?;
        compare("cversion", got.cversion, wanted.cversion)?;
        compare("aversion", got.aversion, wanted.aversion)?;
        compare(
            "ephemeralOwner",
            got.ephemeral_owner,
            wanted.ephemeral_owner,
        )?;
        compare("dataLength", got.data_length, wanted.data_length)?;
        compare("numChildren", got.num_children, wanted.num_children)?;

        // The model cannot predict a time, so it expects the one that it first saw for a zxid.
        compare(
            "ctime",
            got.ctime,
            *self.times.entry(got.czxid).or_insert(got.ctime),
        )?;
        compare(
            "mtime",
            got.mtime,
            *self.times.entry(got.mzxid).or_insert(got.mtime),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_of_any_byte_of_a_response_is_noticed() {
        let stat = Stat {
            czxid: Zxid(7),
            mzxid: Zxid(7),
            pzxid: Zxid(8),
            ctime: 1000,
            mtime: 1000,
            cversion: 1,
            data_length: 5,
            num_children: 1,
            ..Stat::default()
        };
        let data = Some(Bytes::from_static(&[5, 6, 7, 8, 9]));
        let acl = Acl::open();
        let children = vec!["a".to_owned()];
        let listing = zkd_proto::record::proto::ChildrenStatResponse { children, stat };
        for (request, correct) in [
            (
                ScriptRequest::GetData("", false),
                DataResponse { data, stat }.to_vec(),
            ),
            (
                ScriptRequest::GetAcl(""),
                AclResponse { acl, stat }.to_vec(),
            ),
            (ScriptRequest::GetChildren2("", false), listing.to_vec()),
        ] {
            let verify = |body: &[u8]| {
                let mut model = SubtreeModel::new("/root".to_owned(), SessionId(3));
                model.create("", 0, Zxid(7));
                model.create("/a", EPHEMERAL, Zxid(8));
                model.apply(request, Zxid(9), &mut Reader::new(body))
            };
            verify(&correct).unwrap();
            for index in 0..correct.len() {
                let mut changed = correct.clone();
                changed[index] ^= 1;
                assert!(verify(&changed).is_err(), "{request:?}, byte {index}");
            }
        }
    }
}
