//! Reads the live counterpart of each wanted znode, and compares the two.

use zkd::client::Response;
use zkd::ids::Zxid;
use zkd::jute::Reader;
use zkd::path;
use zkd::record::data::{Acl, Id, Stat, perms};
use zkd::record::opcode::OpCode;
use zkd::record::proto::{AclResponse, ChildrenStatResponse, ClientInfo, DataResponse};
use zkd_state::auth;

use super::super::connection::{BATCH_ZNODES, Connection, ConnectionError, Lookup, read_request};
use super::super::progress::Progress;
use super::super::walk;
use super::target::{WantedTree, WantedZnode};

/// Permissions of the ACL entry that a restore adds for itself while it creates a znode's children.
/// A later run recognizes the entry by them.
const TEMPORARY_PERMS: i32 = perms::ALL & !perms::WRITE;
/// The `digest` user that distinguishes a restore without credentials from other clients on its
/// host. The password is public, so this user only gets permissions that everyone is to have.
const PUBLIC_USER: &str = "zkd-restore";
const PUBLIC_CREDENTIALS: &str = "zkd-restore:public";
/// The reads that are sent for each znode.
const READS: [OpCode; 3] = [OpCode::GetData, OpCode::GetAcl, OpCode::GetChildren2];

/// State of a wanted znode in the ensemble.
#[derive(Clone, Copy, Debug)]
pub(super) enum LiveState {
    Missing,
    /// The znode exists, but its ACL does not let this client read it.
    Unreadable,
    Present(LiveZnode),
}

/// A znode of the ensemble, as it was when it was compared.
#[derive(Clone, Copy, Debug)]
pub(super) struct LiveZnode {
    pub(super) czxid: Zxid,
    pub(super) version: i32,
    pub(super) aversion: i32,
    /// The number that the next sequential child gets.
    pub(super) next_sequence: i32,
    pub(super) is_ephemeral: bool,
    pub(super) has_other_data: bool,
    pub(super) acl: AclMatch,
    /// Whether every client may create and delete children.
    pub(super) is_open: bool,
}

/// Relation of a live ACL to the wanted one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AclMatch {
    Same,
    /// The ACLs have the same users, but this client may not see the password hashes.
    HiddenHashes,
    /// An interrupted restore by this client created the znode, and has not set its final ACL.
    Temporary,
    /// The ACLs differ, and the wanted one permits more writes by this client.
    Narrower,
    Different,
}

impl AclMatch {
    pub(super) fn is_conflict(self) -> bool {
        matches!(self, Self::Narrower | Self::Different)
    }
}

/// The identities of this client, which are requested at their first use.
pub(super) struct Identities {
    /// The identities without [`PUBLIC_USER`].
    own: Option<Vec<ClientInfo>>,
    /// Whether a wanted ACL has the scheme `auth`, which would then include [`PUBLIC_USER`].
    is_auth_scheme_wanted: bool,
    has_public_user: bool,
}

impl Identities {
    fn new(wanted: &WantedTree<'_>) -> Self {
        let mut entries = wanted.znodes.iter().flat_map(|znode| znode.acl);
        Self {
            own: None,
            is_auth_scheme_wanted: entries.any(|e| e.id.scheme.as_deref() == Some("auth")),
            has_public_user: false,
        }
    }

    /// Authenticates as [`PUBLIC_USER`] if this client has no credentials. Returns true if it has
    /// that identity.
    pub(super) fn add_public_user(
        &mut self,
        connection: &Connection,
    ) -> Result<bool, ConnectionError> {
        let is_anonymous = matches!(self.get(connection)?, [only] if only.scheme == "ip");
        if is_anonymous && !self.is_auth_scheme_wanted && !self.has_public_user {
            connection.add_digest_identity(PUBLIC_CREDENTIALS)?;
            self.has_public_user = true;
        }
        Ok(self.has_public_user)
    }

    /// Returns the identities. Servers before ZooKeeper 3.7 report none.
    pub(super) fn get(
        &mut self,
        connection: &Connection,
    ) -> Result<&[ClientInfo], ConnectionError> {
        if self.own.is_none() {
            let responses = connection.read_all(&[(OpCode::WhoAmI, Vec::new())])?;
            let reported: Option<Vec<ClientInfo>> = match responses.first().filter(|r| r.err == 0) {
                Some(response) => Reader::new(&response.body).vector("identities")?,
                None => None,
            };
            self.own = Some(reported.unwrap_or_default());
        }
        Ok(self.own.as_deref().unwrap_or_default())
    }
}

/// The live counterparts of a [`WantedTree`].
pub(super) struct Survey {
    /// One state per wanted znode.
    pub(super) states: Vec<LiveState>,
    /// Roots of the live subtrees that the source does not have.
    pub(super) extra_roots: Vec<String>,
    pub(super) identities: Identities,
}

impl Survey {
    pub(super) fn new(
        connection: &Connection,
        wanted: &WantedTree<'_>,
    ) -> Result<Self, ConnectionError> {
        let total_count = wanted.znodes.len();
        let progress = Progress::start("comparing znodes", Some(total_count as u64));
        let mut survey = Self {
            states: vec![LiveState::Missing; total_count],
            extra_roots: Vec::new(),
            identities: Identities::new(wanted),
        };

        let mut batch: Vec<usize> = Vec::new();
        for (index, parent) in wanted.parent_indexes().enumerate() {
            let is_known_missing = |parent: usize| {
                matches!(survey.states[parent], LiveState::Missing)
                    && batch.binary_search(&parent).is_err()
            };
            if !parent.is_some_and(is_known_missing) {
                batch.push(index);
            }
            if batch.len() == BATCH_ZNODES || index + 1 == total_count {
                survey.read_batch(connection, wanted, &batch)?;
                batch.clear();
            }
            progress.add(1);
        }
        Ok(survey)
    }

    fn read_batch(
        &mut self,
        connection: &Connection,
        wanted: &WantedTree<'_>,
        indexes: &[usize],
    ) -> Result<(), ConnectionError> {
        let reads = |index: &usize| READS.map(|op| read_request(op, &wanted.znodes[*index].path));
        let requests: Vec<_> = indexes.iter().flat_map(reads).collect();
        let responses = connection.read_all(&requests)?;

        for (&index, [data, acl, children]) in indexes.iter().zip(responses.as_chunks().0) {
            let znode = &wanted.znodes[index];
            let state = compare(znode, data, acl, |live| {
                compare_acl(live, znode.acl, connection, &mut self.identities)
            })?;
            self.states[index] = state;
            if znode.is_ephemeral() {
                if matches!(state, LiveState::Present(live) if !live.is_ephemeral) {
                    self.extra_roots.push(znode.path.to_string());
                }
                continue;
            }

            let listed = Lookup::<ChildrenStatResponse>::new(children, &znode.path)?;
            if let Lookup::Found(listed) = listed
                && index >= wanted.root_index
            {
                let names = listed.children.iter();
                let paths = names.map(|name| walk::prefixed(&znode.path, &format!("/{name}")));
                let is_extra = |at: &String| at != path::ZOOKEEPER && wanted.find(at).is_none();
                self.extra_roots.extend(paths.filter(is_extra));
            }
        }
        Ok(())
    }
}

fn compare(
    wanted: &WantedZnode<'_>,
    data: &Response,
    acl: &Response,
    match_acl: impl FnOnce(&AclResponse) -> Result<AclMatch, ConnectionError>,
) -> Result<LiveState, ConnectionError> {
    let data = Lookup::<DataResponse>::new(data, &wanted.path)?;
    let acl = Lookup::<AclResponse>::new(acl, &wanted.path)?;
    Ok(match (data, acl) {
        (Lookup::Found(data), Lookup::Found(acl)) => LiveState::Present(LiveZnode {
            czxid: data.stat.czxid,
            version: data.stat.version,
            aversion: acl.stat.aversion,
            next_sequence: next_sequence(&data.stat),
            is_ephemeral: data.stat.ephemeral_owner.0 != 0,
            has_other_data: data.data.as_deref() != wanted.data,
            acl: match_acl(&acl)?,
            is_open: is_open(&acl.acl),
        }),
        (Lookup::Missing, _) | (_, Lookup::Missing) => LiveState::Missing,
        _ => LiveState::Unreadable,
    })
}

/// Returns the number of children ever created. A Stat's cversion also counts the deletes.
pub(super) fn next_sequence(stat: &Stat) -> i32 {
    (stat
        .cversion
        .wrapping_add(stat.num_children)
        .cast_unsigned()
        / 2)
    .cast_signed()
}

fn compare_acl(
    live: &AclResponse,
    wanted: &[Acl],
    connection: &Connection,
    identities: &mut Identities,
) -> Result<AclMatch, ConnectionError> {
    // The server removes duplicates, and hides password hashes from a client without ADMIN.
    let is_extension = |base: &[Acl], may_add: &dyn Fn(&Acl) -> bool| {
        base.iter().all(|entry| live.acl.contains(entry))
            && (live.acl.iter()).all(|entry| base.contains(entry) || may_add(entry))
    };
    if is_extension(wanted, &|_| false) {
        return Ok(AclMatch::Same);
    }
    if is_extension(&auth::redact(wanted), &|_| false) {
        return Ok(AclMatch::HiddenHashes);
    }

    let is_public_user = |entry: &Acl| {
        entry.id.scheme.as_deref() == Some("digest") && auth::user_name(&entry.id) == PUBLIC_USER
    };
    let has_public_user =
        live.acl.iter().any(is_public_user) && identities.add_public_user(connection)?;
    let identities = identities.get(connection)?;
    let is_own = |entry: &Acl| {
        let scheme = entry.id.scheme.as_deref();
        let user = auth::user_name(&entry.id);
        (identities.iter()).any(|own| scheme == Some(own.scheme.as_str()) && own.user == user)
    };
    let is_temporary = |entry: &Acl| {
        entry.perms == TEMPORARY_PERMS
            && (is_own(entry) || has_public_user && is_public_user(entry))
    };
    if live.stat.aversion == 0
        && live.acl.iter().any(is_temporary)
        && (is_extension(wanted, &is_temporary)
            || is_extension(&without_create(wanted), &is_temporary))
    {
        return Ok(AclMatch::Temporary);
    }

    let permitted_writes = |acl: &[Acl]| {
        let applying = acl.iter().filter(|entry| is_world(entry) || is_own(entry));
        applying.fold(0, |all, e| all | e.perms) & (perms::CREATE | perms::DELETE | perms::WRITE)
    };
    let now = permitted_writes(&live.acl);
    let later = permitted_writes(wanted);
    Ok(if now != later && now & !later == 0 {
        AclMatch::Narrower
    } else {
        AclMatch::Different
    })
}

/// Returns `acl` without the permission to create children.
pub(super) fn without_create(acl: &[Acl]) -> Vec<Acl> {
    let mut acl = acl.to_vec();
    for entry in &mut acl {
        entry.perms &= !perms::CREATE;
    }
    acl
}

fn is_world(entry: &Acl) -> bool {
    entry.id.scheme.as_deref() == Some("world")
}

/// Returns true if `acl` lets every client create and delete children.
pub(super) fn is_open(acl: &[Acl]) -> bool {
    let needed = perms::CREATE | perms::DELETE;
    let public = acl.iter().filter(|entry| is_world(entry));
    let granted = public.fold(0, |all, e| all | e.perms);
    granted & needed == needed
}

/// Returns true if `acl` gives every client the permissions of a temporary entry.
pub(super) fn is_public(acl: &[Acl]) -> bool {
    let is_sufficient = |entry: &Acl| entry.perms & TEMPORARY_PERMS == TEMPORARY_PERMS;
    acl.iter()
        .any(|entry| is_world(entry) && is_sufficient(entry))
}

/// Returns the ACL entry that lets this client finish a znode that it creates: one for its
/// authenticated identities or, if it has none, for its address.
pub(super) fn temporary_entry(identities: &[ClientInfo]) -> Acl {
    let id = match identities {
        [only] if only.scheme == "ip" => Id::new("ip", &only.user),
        _ => Id::new("auth", ""),
    };
    let perms = TEMPORARY_PERMS;
    Acl { perms, id }
}
