//! A fixed series of requests, with the error and the watch events that each must produce.
//!
//! The workload's clients compete and lose responses, so several responses to their requests can be
//! correct. This series runs alone in its own subtree, where only one is. Each part names what
//! the servers need for it. A part may depend only on parts whose requirement follows from its own.

use zkd_proto::error::ErrorCode::{
    self, BadVersion, NoAuth, NoChildrenForEphemerals, NoNode, NoWatcher, NodeExists, NotEmpty,
    Unimplemented,
};
use zkd_proto::record::data::perms;
use zkd_proto::record::opcode::OpCode;
use zklab_check::history::WatchEventType::{self, Changed, Children, Created, Deleted};

use self::ScriptAction::{Close, Reconnect, Request, SetWatches};
use self::ScriptRequest::{
    AddRecursiveWatch, Authenticate, Check, CheckWatches, CountDescendants, Create, Create2,
    Delete, Exists, GetAcl, GetChildren, GetChildren2, GetData, GetEphemerals, Multi, MultiRead,
    Ping, RemoveWatches, RestorePersistentWatch, RestrictToUser, SetAcl, SetData, Sync, WhoAmI,
};
use super::features::{RELEASE_3_5, RELEASE_3_6, Requirement};

/// Create flag of an ephemeral znode.
pub(super) const EPHEMERAL: i32 = 1;
/// Create flag of a sequential znode.
pub(super) const SEQUENTIAL: i32 = 2;
/// Create flags of a container.
pub(super) const CONTAINER: i32 = 4;
/// Create flags of a persistent znode with a TTL.
pub(super) const WITH_TTL: i32 = 5;
const ANY_VERSION: i32 = -1;
/// The watch types of `checkWatches` and `removeWatches`.
const DATA_WATCHES: i32 = 2;
const ALL_WATCHES: i32 = 3;

/// The user of the `digest` scheme, with its password and the ACL id of both.
pub(super) const USER: &str = "probe";
const PASSWORD: &str = "secret";
pub(super) const USER_ID: &str = "probe:1GwAe2GV79eS+ZvJdxE8/vp4LUQ=";

/// Path relative to the script's subtree, whose root is the empty string.
pub(super) type RelativePath = &'static str;

/// Request for a znode.
#[derive(Clone, Copy, Debug)]
pub(super) enum ScriptRequest {
    /// Creates a znode with these flags.
    Create(RelativePath, i32),
    /// Creates a persistent znode, and returns its `Stat` too.
    Create2(RelativePath),
    /// Writes this many bytes, if the znode has this version.
    SetData(RelativePath, usize, i32),
    /// Gives everyone these permissions, if the ACL has this version.
    SetAcl(RelativePath, i32, i32),
    /// Gives all permissions to [`USER`], and none to others.
    RestrictToUser(RelativePath),
    Delete(RelativePath, i32),
    Check(RelativePath, i32),
    /// A multi. If it must fail, its `Check` is the cause.
    Multi(&'static [Self]),
    /// Like the other reads, sets a watch if its flag is true.
    GetData(RelativePath, bool),
    Exists(RelativePath, bool),
    GetChildren(RelativePath, bool),
    GetChildren2(RelativePath, bool),
    GetAcl(RelativePath),
    /// A multi of reads. The read of a missing znode fails alone.
    MultiRead(&'static [Self]),
    GetEphemerals(RelativePath),
    CountDescendants(RelativePath),
    Sync(RelativePath),
    /// Like `RemoveWatches`, selects the watches of this type.
    CheckWatches(RelativePath, i32),
    RemoveWatches(RelativePath, i32),
    AddRecursiveWatch(RelativePath),
    /// Registers a persistent watch as a client does after a reconnect.
    RestorePersistentWatch(RelativePath),
    /// Authenticates as [`USER`] with this password.
    Authenticate(&'static str),
    WhoAmI,
    Ping,
}

/// What the client does in one step.
#[derive(Clone, Copy, Debug)]
pub(super) enum ScriptAction {
    /// Sends a request, which must fail with this error, if there is one.
    Request(ScriptRequest, Option<ErrorCode>),
    /// Resumes the session on a new connection, after attempts that the server must refuse.
    Reconnect,
    /// Registers data, exist and child watches, relative to the zxid of the last `Reconnect`.
    SetWatches([&'static [RelativePath]; 3]),
    /// Closes the session, which the server must then refuse, and opens another.
    Close,
}

impl ScriptAction {
    /// Returns the type of the action's request.
    pub(super) fn opcode(self) -> OpCode {
        match self {
            Request(request, _) => request.target().0,
            Reconnect => OpCode::CreateSession,
            SetWatches(_) => OpCode::SetWatches,
            Close => OpCode::CloseSession,
        }
    }

    /// Returns true if the client may send this action while the `pending` steps have no response.
    pub(super) fn can_follow(self, pending: &[ScriptStep]) -> bool {
        // A server may respond to these out of order, or they replace the connection.
        let is_alone = |action: Self| {
            use OpCode::{Auth, CloseSession, CreateSession, SetWatches2};
            matches!(
                action.opcode(),
                Auth | OpCode::Ping
                    | OpCode::SetWatches
                    | SetWatches2
                    | CreateSession
                    | CloseSession
            )
        };
        pending
            .iter()
            .all(|(earlier, _)| !is_alone(self) && !is_alone(*earlier))
    }
}

/// An action, and the watch events that must precede its response.
pub(super) type ScriptStep = (ScriptAction, &'static [(WatchEventType, RelativePath)]);

const fn ok(request: ScriptRequest) -> ScriptAction {
    Request(request, None)
}

const fn fails(request: ScriptRequest, error: ErrorCode) -> ScriptAction {
    Request(request, Some(error))
}

/// The parts of the series. No request exceeds the 4 KiB that the workload needs of
/// `jute.maxbuffer`.
#[rustfmt::skip]
pub(super) const SCRIPT: &[(Requirement, &[ScriptStep])] = &[
    (Requirement::Nothing, BEFORE_RECONNECT),
    (Requirement::CurrentAcls, &[
        (fails(SetData("/b", 1, ANY_VERSION), NoAuth), &[]),
        (fails(Create("/b/child", 0), NoAuth), &[]),
    ]),
    (Requirement::Nothing, &[(Reconnect, &[]), (ok(Ping), &[])]),
    (Requirement::DigestScheme, &[(ok(Authenticate(PASSWORD)), &[])]),
    (Requirement::Identities, &[(ok(WhoAmI), &[])]),
    (Requirement::PersistentWatches, &[(ok(RestorePersistentWatch("/w")), &[])]),
    (Requirement::Nothing, AFTER_RECONNECT),
    (Requirement::Since(RELEASE_3_5), &[
        (ok(Create("/box", CONTAINER)), &[]),
        (ok(Create2("/box/d")), &[]),
        (ok(GetData("/box/d", true)), &[]),
        (ok(GetChildren("/box/d", true)), &[]),
        (ok(CheckWatches("/box/d", DATA_WATCHES)), &[]),
        (ok(RemoveWatches("/box/d", DATA_WATCHES)), &[]),
        (fails(CheckWatches("/box/d", DATA_WATCHES), NoWatcher), &[]),
        (fails(RemoveWatches("/box/d", DATA_WATCHES), NoWatcher), &[]),
        (ok(Multi(&[SetData("/box/d", 1, 0), Create("/box/d/child", 0)])), &[(Children, "/box/d")]),
    ]),
    (Requirement::TtlZnodes(true), &[(ok(Create("/ttl", WITH_TTL)), &[])]),
    (Requirement::TtlZnodes(false), &[(fails(Create("/ttl", WITH_TTL), Unimplemented), &[])]),
    (Requirement::Since(RELEASE_3_6), &[
        (ok(MultiRead(&[GetData("/a", false), GetData("/none", false), GetChildren("/a", false)])), &[]),
        (ok(GetEphemerals("/lock")), &[]),
        (ok(GetEphemerals("/c")), &[]),
        (ok(CountDescendants("")), &[]),
    ]),
    (Requirement::PersistentWatches, &[
        (ok(AddRecursiveWatch("/a")), &[]),
        (ok(Multi(&[Create("/w", 0), Delete("/a/seen", 0)])), &[(Created, "/w"), (Deleted, "/a/seen")]),
        (ok(RemoveWatches("/a", ALL_WATCHES)), &[]),
        (ok(Multi(&[SetData("/w", 2, 0), Delete("/a/new", 0)])), &[(Changed, "/w")]),
    ]),
    (Requirement::DigestScheme, &[
        (ok(Create("/own", 0)), &[]),
        (ok(RestrictToUser("/own")), &[]),
        (ok(GetAcl("/own")), &[]),
    ]),

    (Requirement::Nothing, &[(ok(Sync("")), &[]), (Close, &[])]),
    (Requirement::DigestScheme, &[
        (ok(Authenticate("wrong")), &[]),
        (fails(GetData("/own", false), NoAuth), &[]),
        (ok(Authenticate(PASSWORD)), &[]),
        (ok(GetData("/own", false)), &[]),
        (ok(Delete("/own", 0)), &[]),
    ]),
    // The end of a session removes its ephemerals from their parents too, and nothing else.
    (Requirement::Nothing, &[
        (fails(Exists("/e", false), NoNode), &[]),
        (fails(Exists("/a/0000000001", false), NoNode), &[]),
        (ok(GetData("/b", false)), &[]),
        (ok(GetChildren2("/lock", false)), &[]),
        (ok(Delete("/lock", 0)), &[]),
        (ok(GetChildren2("", false)), &[]),
    ]),
];

/// The steps on the first connection.
#[rustfmt::skip]
const BEFORE_RECONNECT: &[ScriptStep] = &[
    (ok(Create("", 0)), &[]),
    (ok(GetChildren("", true)), &[]),
    (fails(Exists("/a", true), NoNode), &[]),
    (fails(GetData("/e", true), NoNode), &[]),
    (ok(Create("/a", 0)), &[(Created, "/a"), (Children, "")]),
    (ok(Create("/e", EPHEMERAL)), &[]),
    (ok(Create("/a/", SEQUENTIAL)), &[]),
    (ok(GetData("/a", true)), &[]),
    (ok(GetChildren2("/a", true)), &[]),

    // A rejected write changes nothing, and triggers no watch.
    (fails(Create("/a", 0), NodeExists), &[]),
    (fails(Create("/none/child", 0), NoNode), &[]),
    (fails(Create("/e/child", 0), NoChildrenForEphemerals), &[]),
    (fails(SetData("/a", 1, 1), BadVersion), &[]),
    (fails(Delete("/a", ANY_VERSION), NotEmpty), &[]),
    (fails(Delete("/e", 1), BadVersion), &[]),
    (fails(Delete("/none", ANY_VERSION), NoNode), &[]),
    (fails(Multi(&[Create("/a/", SEQUENTIAL), Check("/a", 1), SetData("/a", 1, 0)]), BadVersion), &[]),
    (ok(GetData("/a", false)), &[]),

    (ok(SetData("/a", 3000, 0)), &[(Changed, "/a")]),
    (ok(GetData("/a", false)), &[]),
    (ok(Exists("/a/0000000000", true)), &[]),
    (ok(Delete("/a/0000000000", 0)), &[(Deleted, "/a/0000000000"), (Children, "/a")]),
    (ok(GetChildren2("/a", false)), &[]),
    (ok(Create("/a/", EPHEMERAL | SEQUENTIAL)), &[]),
    (ok(GetData("/a/0000000001", false)), &[]),
    (ok(Exists("/e", true)), &[]),
    (ok(Multi(&[Create("/b", 0), SetData("/a", 0, 1), Check("/a", 2), SetData("/e", 7, 0)])), &[(Changed, "/e")]),
    (ok(GetData("/a", false)), &[]),
    (ok(GetChildren("", false)), &[]),

    (ok(GetAcl("/b")), &[]),
    (fails(SetAcl("/b", perms::READ, 1), BadVersion), &[]),
    (ok(SetAcl("/b", perms::ADMIN, 0)), &[]),
    (fails(GetData("/b", false), NoAuth), &[]),
    (ok(SetAcl("/b", perms::READ, 1)), &[]),
    (ok(GetAcl("/b")), &[]),

    (ok(Multi(&[Create("/lock", 0), Create("/lock/e", EPHEMERAL)])), &[]),
    (ok(Multi(&[SetData("/e", 8, 1), Create("/a/seen", 0)])), &[]),
];

/// The steps that restore watches. The client has seen the last write before the reconnect, and
/// pretends to have missed the first write after it.
#[rustfmt::skip]
const AFTER_RECONNECT: &[ScriptStep] = &[
    (ok(Multi(&[SetData("/a", 9, 2), Delete("/b", 0), Create("/c", 0)])), &[]),
    (
        SetWatches([&["/a", "/b", "/e"], &["/c", "/a/new"], &["", "/a"]]),
        &[(Changed, "/a"), (Deleted, "/b"), (Created, "/c"), (Children, "")],
    ),
    (
        ok(Multi(&[SetData("/e", 10, 2), SetData("/c", 11, 0), Create("/a/new", 0), Create("/b", 0)])),
        &[(Changed, "/e"), (Created, "/a/new"), (Children, "/a")],
    ),
    (ok(GetChildren2("", false)), &[]),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_opcode_is_sent_or_listed_in_the_manual_as_unchecked() {
        const START: &str = "The series does not check ";
        let page = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../docs/reference/verdicts.md"
        );
        let page = std::fs::read_to_string(page).unwrap().to_lowercase();
        let (_, rest) = page.split_once(&START.to_lowercase()).expect(START);
        let (sentence, _) = rest.split_once('.').unwrap();

        let mut sent = Vec::new();
        for (action, _) in SCRIPT.iter().flat_map(|(_, steps)| *steps) {
            sent.push(action.opcode());
            if let Request(Multi(parts), _) = action {
                sent.extend(parts.iter().map(|part| part.target().0));
            }
        }

        // `Error` is the type of a transaction, and not of a request.
        let opcodes = (-1000..1000).filter_map(OpCode::from_code);
        for opcode in opcodes.filter(|opcode| *opcode != OpCode::Error) {
            let is_listed = sentence.contains(&format!("`{opcode:?}`").to_lowercase());
            assert_ne!(sent.contains(&opcode), is_listed, "{opcode:?}");
        }
    }
}
