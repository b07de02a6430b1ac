//! A fixed series of requests, with the error and the watch events that each must produce.
//!
//! The workload's clients compete and lose responses, so several responses to their requests can be
//! correct. This series runs alone in its own subtree, where only one is. It uses only requests
//! that every release of Apache ZooKeeper has.

use zkd_proto::error::ErrorCode::{
    self, BadVersion, NoAuth, NoChildrenForEphemerals, NoNode, NodeExists, NotEmpty,
};
use zkd_proto::record::data::perms;

use self::ScriptAction::{Close, Reconnect, Request, SetWatches};
use self::ScriptRequest::{
    Check, Create, Delete, Exists, GetAcl, GetChildren, GetChildren2, GetData, Multi, SetAcl,
    SetData,
};
use crate::history::WatchEventType::{self, Changed, Children, Created, Deleted};

/// Create flag of an ephemeral znode.
pub(super) const EPHEMERAL: i32 = 1;
/// Create flag of a sequential znode.
pub(super) const SEQUENTIAL: i32 = 2;
const ANY_VERSION: i32 = -1;

/// Path relative to the script's subtree, whose root is the empty string.
pub(super) type RelativePath = &'static str;

/// Request for a znode.
#[derive(Clone, Copy, Debug)]
pub(super) enum ScriptRequest {
    /// Creates a znode with these flags.
    Create(RelativePath, i32),
    /// Writes this many bytes, if the znode has this version.
    SetData(RelativePath, usize, i32),
    /// Gives everyone these permissions, if the ACL has this version.
    SetAcl(RelativePath, i32, i32),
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

/// An action, and the watch events that must precede its response.
pub(super) type ScriptStep = (ScriptAction, &'static [(WatchEventType, RelativePath)]);

const fn ok(request: ScriptRequest) -> ScriptAction {
    Request(request, None)
}

const fn fails(request: ScriptRequest, error: ErrorCode) -> ScriptAction {
    Request(request, Some(error))
}

/// The steps. No request exceeds the 4 KiB that the workload needs of `jute.maxbuffer`.
#[rustfmt::skip]
pub(super) const SCRIPT: &[ScriptStep] = &[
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
    (fails(SetData("/b", 1, ANY_VERSION), NoAuth), &[]),
    (fails(Create("/b/child", 0), NoAuth), &[]),
    (ok(GetAcl("/b")), &[]),

    // The client has seen the first of these writes, and missed the second.
    (ok(Multi(&[SetData("/e", 8, 1), Create("/a/seen", 0)])), &[]),
    (Reconnect, &[]),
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

    (Close, &[]),
    (fails(Exists("/e", false), NoNode), &[]),
    (fails(Exists("/a/0000000001", false), NoNode), &[]),
    (ok(GetData("/b", false)), &[]),
];
