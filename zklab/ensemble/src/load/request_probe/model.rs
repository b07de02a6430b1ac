//! Model of the script's subtree, which encodes each request and predicts its response. It shares
//! no logic with zkd's data tree, so that a defect there cannot hide itself.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Debug;

use bytes::Bytes;
use zkd_proto::error::ErrorCode;
use zkd_proto::ids::{SessionId, Zxid};
use zkd_proto::jute::{Reader, Record, Writer};
use zkd_proto::record::data::{Acl, Id, Stat, perms};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::{
    AclResponse, AuthPacket, ClientInfo, CreateRequest, DataResponse, MultiHeader, SetAclRequest,
    SetWatches2,
};

use super::error::ProbeError;
use super::script::{
    CONTAINER, EPHEMERAL, RelativePath, SEQUENTIAL, ScriptRequest, USER, USER_ID, WITH_TTL,
};

/// Length of a new znode's data.
const INITIAL_LENGTH: usize = 5;
/// Result of the operations of a multi that follow the failed one.
const RUNTIME_INCONSISTENCY: i32 = -2;
/// Lifetime of a TTL znode, which no run reaches.
const TTL_MS: i64 = 24 * 3_600_000;
/// Mode of `addWatch` for a persistent recursive watch.
const RECURSIVE_MODE: i32 = 1;
const DIGEST_SCHEME: &str = "digest";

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

fn acl_of_user() -> Vec<Acl> {
    let id = Id::new(DIGEST_SCHEME, USER_ID);
    vec![Acl {
        perms: perms::ALL,
        id,
    }]
}

/// Reads a list of strings, and sorts it.
fn read_sorted(from: &mut Reader<'_>) -> Result<Vec<String>, ProbeError> {
    let mut names = Vec::new();
    for _ in 0..from.int("count")? {
        names.push(from.string("name")?);
    }
    names.sort_unstable();
    Ok(names)
}

/// Verifies that the response to `whoAmI` has the user. A server adds others, such as the address.
fn verify_identities(from: &mut Reader<'_>) -> Result<(), ProbeError> {
    let mut identities = Vec::new();
    for _ in 0..from.int("count")? {
        let ClientInfo { scheme, user } = ClientInfo::decode(from)?;
        identities.push(format!("{scheme}:{user}"));
    }

    let wanted = format!("{DIGEST_SCHEME}:{USER}");
    if identities.contains(&wanted) {
        return Ok(());
    }
    compare("identities", identities, vec![wanted])
}

impl ScriptRequest {
    /// Returns the request's type and its znode.
    pub(super) fn target(self) -> (OpCode, RelativePath) {
        match self {
            Self::Create(path, CONTAINER) => (OpCode::CreateContainer, path),
            Self::Create(path, WITH_TTL) => (OpCode::CreateTtl, path),
            Self::Create(path, _) => (OpCode::Create, path),
            Self::Create2(path) => (OpCode::Create2, path),
            Self::SetData(path, ..) => (OpCode::SetData, path),
            Self::SetAcl(path, ..) | Self::RestrictToUser(path) => (OpCode::SetAcl, path),
            Self::Delete(path, _) => (OpCode::Delete, path),
            Self::Check(path, _) => (OpCode::Check, path),
            Self::Multi(_) => (OpCode::Multi, ""),
            Self::GetData(path, _) => (OpCode::GetData, path),
            Self::Exists(path, _) => (OpCode::Exists, path),
            Self::GetChildren(path, _) => (OpCode::GetChildren, path),
            Self::GetChildren2(path, _) => (OpCode::GetChildren2, path),
            Self::GetAcl(path) => (OpCode::GetAcl, path),
            Self::MultiRead(_) => (OpCode::MultiRead, ""),
            Self::GetEphemerals(path) => (OpCode::GetEphemerals, path),
            Self::CountDescendants(path) => (OpCode::GetAllChildrenNumber, path),
            Self::Sync(path) => (OpCode::Sync, path),
            Self::CheckWatches(path, _) => (OpCode::CheckWatches, path),
            Self::RemoveWatches(path, _) => (OpCode::RemoveWatches, path),
            Self::AddRecursiveWatch(path) => (OpCode::AddWatch, path),
            Self::RestorePersistentWatch(path) => (OpCode::SetWatches2, path),
            Self::Authenticate(_) => (OpCode::Auth, ""),
            Self::WhoAmI => (OpCode::WhoAmI, ""),
            Self::Ping => (OpCode::Ping, ""),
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
                if flags == WITH_TTL {
                    out.long(TTL_MS);
                }
            }
            ScriptRequest::Create2(path) => self.encode(ScriptRequest::Create(path, 0), out),
            ScriptRequest::SetData(_, length, version) => {
                out.string(&path);
                out.buffer(Some(&data_of(length)));
                out.int(version);
            }
            ScriptRequest::SetAcl(_, perms, version) => {
                let acl = Some(vec![Acl::world(perms)]);
                SetAclRequest { path, acl, version }.encode(out);
            }
            ScriptRequest::RestrictToUser(_) => {
                let acl = Some(acl_of_user());
                let version = -1;
                SetAclRequest { path, acl, version }.encode(out);
            }
            ScriptRequest::Delete(_, number)
            | ScriptRequest::Check(_, number)
            | ScriptRequest::CheckWatches(_, number)
            | ScriptRequest::RemoveWatches(_, number) => {
                out.string(&path);
                out.int(number);
            }
            ScriptRequest::AddRecursiveWatch(_) => {
                out.string(&path);
                out.int(RECURSIVE_MODE);
            }
            ScriptRequest::RestorePersistentWatch(_) => SetWatches2 {
                relative_zxid: Zxid::ZERO,
                data: Vec::new(),
                exist: Vec::new(),
                child: Vec::new(),
                persistent: vec![path],
                recursive: Vec::new(),
            }
            .encode(out),
            ScriptRequest::Authenticate(password) => AuthPacket {
                kind: 0,
                scheme: Some(DIGEST_SCHEME.to_owned()),
                auth: Some(format!("{USER}:{password}").into()),
            }
            .encode(out),
            ScriptRequest::Multi(parts) | ScriptRequest::MultiRead(parts) => {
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
            ScriptRequest::GetAcl(_)
            | ScriptRequest::GetEphemerals(_)
            | ScriptRequest::CountDescendants(_)
            | ScriptRequest::Sync(_) => out.string(&path),
            ScriptRequest::WhoAmI | ScriptRequest::Ping => {}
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
            ScriptRequest::Create(_, CONTAINER | WITH_TTL) => {
                self.create(path, 0, zxid);
                compare("path", from.string("path")?, self.absolute(path))?;
            }
            ScriptRequest::Create(_, flags) => {
                let created = self.create(path, flags, zxid);
                return compare("path", from.string("path")?, self.absolute(&created));
            }
            ScriptRequest::Create2(_) => self.apply(ScriptRequest::Create(path, 0), zxid, from)?,
            ScriptRequest::Delete(..) => {
                self.delete(path, zxid);
                return Ok(());
            }
            ScriptRequest::Check(..)
            | ScriptRequest::CheckWatches(..)
            | ScriptRequest::RemoveWatches(..)
            | ScriptRequest::AddRecursiveWatch(_)
            | ScriptRequest::RestorePersistentWatch(_)
            | ScriptRequest::Authenticate(_)
            | ScriptRequest::Ping => return Ok(()),
            ScriptRequest::Multi(parts) | ScriptRequest::MultiRead(parts) => {
                return self.apply_parts(parts, zxid, from);
            }
            ScriptRequest::SetData(_, length, _) => {
                let stat = &mut self.znode(path).stat;
                stat.mzxid = zxid;
                stat.data_length = length as i32;
                stat.version += 1;
            }
            ScriptRequest::SetAcl(_, perms, _) => self.set_acl(path, vec![Acl::world(perms)]),
            ScriptRequest::RestrictToUser(_) => self.set_acl(path, acl_of_user()),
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
            ScriptRequest::GetEphemerals(_) => {
                let own = self.ephemerals().filter(|other| other.starts_with(path));
                let wanted = own.map(|other| self.absolute(other)).collect();
                return compare("ephemerals", read_sorted(from)?, wanted);
            }
            ScriptRequest::CountDescendants(_) => {
                let prefix = format!("{path}/");
                let below = self
                    .znodes
                    .keys()
                    .filter(|other| other.starts_with(&prefix));
                return compare("count", from.int("count")?, below.count() as i32);
            }
            ScriptRequest::Sync(_) => {
                return compare("path", from.string("path")?, self.absolute(path));
            }
            ScriptRequest::WhoAmI => return verify_identities(from),
        }

        self.verify_stat(path, Stat::decode(from)?)
    }

    /// Applies the operations of a multi or a multi-read, and verifies their results.
    fn apply_parts(
        &mut self,
        parts: &[ScriptRequest],
        zxid: Zxid,
        from: &mut Reader<'_>,
    ) -> Result<(), ProbeError> {
        for part in parts {
            let (opcode, path) = part.target();
            let kind = MultiHeader::decode(from)?.kind;
            if opcode.is_write() || self.znodes.contains_key(path) {
                compare("result type", kind, opcode.code())?;
                self.apply(*part, zxid, from)?;
            } else {
                compare("result type", kind, OpCode::Error.code())?;
                compare("result code", from.int("err")?, ErrorCode::NoNode.code())?;
            }
        }
        compare("end of the results", MultiHeader::decode(from)?.done, true)
    }

    /// Applies the end of the session at `zxid`, and continues with the session `next`.
    pub(super) fn replace_session(&mut self, zxid: Zxid, next: SessionId) {
        for path in Vec::from_iter(self.ephemerals().cloned()) {
            self.delete(&path, zxid);
        }
        self.session = next;
    }

    /// Returns the relative paths of the session's ephemerals, in order.
    fn ephemerals(&self) -> impl Iterator<Item = &String> {
        let znodes = self.znodes.iter();
        let own = znodes.filter(|(_, znode)| znode.stat.ephemeral_owner == self.session);
        own.map(|(path, _)| path)
    }

    fn delete(&mut self, path: &str, zxid: Zxid) {
        self.znodes.remove(path);
        self.change_parent(path, -1, zxid);
    }

    fn set_acl(&mut self, path: &str, acl: Vec<Acl>) {
        let znode = self.znode(path);
        znode.acl = acl;
        znode.stat.aversion += 1;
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
        let got = read_sorted(from)?;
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
            (ScriptRequest::CountDescendants(""), vec![0, 0, 0, 1]),
            (
                ScriptRequest::GetEphemerals(""),
                b"\0\0\0\x01\0\0\0\x07/root/a".to_vec(),
            ),
            (ScriptRequest::Sync(""), b"\0\0\0\x05/root".to_vec()),
            (
                ScriptRequest::WhoAmI,
                b"\0\0\0\x01\0\0\0\x06digest\0\0\0\x05probe".to_vec(),
            ),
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
