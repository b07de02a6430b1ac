//! The commands for znodes and their data, ACLs and watches.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use zkd::error::ExitStatus;
use zkd::jute::{Reader, Record};
use zkd::record::data::{Acl, Id, perms};
use zkd::record::opcode::OpCode;
use zkd::record::proto::{
    AddWatchRequest, ClientInfo, CreateRequest, CreateTtlRequest, OptPathRequest, PathRequest,
    PathResponse, WatchesRequest,
};
use zkd::watch::{WatchMode, WatcherType};

use super::error::ShellError;
use super::grammar::{
    AddWatch, AddWatchMode, Create, DeleteAll, Get, Ls, RemoveWatches, Set, SetAcl,
};
use super::output::{Output, hex_dump};
use super::requests::TypedRequests;
use super::subtree::SubtreeWalk;

/// Maximum TTL in ms. It takes 40 bits of the `ephemeralOwner` field.
const TTL_MAX: i64 = (1 << 40) - 1;

/// Maximum size in bytes of a multi of `deleteall`, far below the default `jute.maxbuffer`.
const DELETE_BATCH_BYTES_MAX: usize = 128 << 10;
/// Size in bytes of a delete in a multi, without its path.
const DELETE_OP_BYTES: usize = 17;

pub(super) type ShellResult = Result<(), ShellError>;

/// Validates a path locally, as zkCli does, and returns the server path.
pub(super) fn resolve_path(requests: TypedRequests<'_>, path: &str) -> Result<String, ShellError> {
    match invalid_path_message(path) {
        None => Ok(requests.session.server_path(path)),
        Some(reason) => Err(ShellError::usage(reason)),
    }
}

/// Returns Apache's error message for an invalid path, with the position of the fault.
fn invalid_path_message(path: &str) -> Option<String> {
    if zkd::path::is_valid(path) {
        return None;
    }
    let Some(names) = path.strip_prefix('/') else {
        return Some("Path must start with / character".to_owned());
    };
    if names.ends_with('/') {
        return Some("Path must not end with / character".to_owned());
    }

    let mut at = 1;
    let mut reason = "invalid character".to_owned();
    for name in names.split('/') {
        let length = name.chars().count();
        let what = match name {
            "" => "empty node name specified",
            "." | ".." => "relative paths not allowed",
            name => match name
                .chars()
                .position(|c| !zkd::path::is_valid(&format!("/{c}_")))
            {
                Some(index) => {
                    reason = format!("invalid character @{}", at + index);
                    break;
                }
                None => {
                    at += length + 1;
                    continue;
                }
            },
        };
        reason = format!("{what} @{}", at + length.saturating_sub(1));
        break;
    }
    Some(format!("Invalid path string \"{path}\" caused by {reason}"))
}

pub(super) fn ls(requests: TypedRequests<'_>, out: &mut Output, ls: &Ls) -> ShellResult {
    let path = resolve_path(requests, &ls.path)?;
    let watch = ls.watch || ls.old.word.is_some();
    if !ls.recursive {
        let response = requests.children(&path, watch)?;
        out.list(&response.children)?;
        if ls.stat {
            out.stat(&response.stat)?;
        }
        return Ok(());
    }

    requests.get(&path, watch)?;
    out.write_escaped_line(&requests.session.user_path(&path))?;

    // List all children of a znode before descending into the first one.
    let mut errors = Vec::new();
    for children in SubtreeWalk::new(requests, path, watch) {
        let children = match children {
            Err(error) if error.status == ExitStatus::Failure => {
                errors.push(error.message); // keep listing the readable znodes
                continue;
            }
            children => children?,
        };
        for child in &children {
            out.write_escaped_line(&requests.session.user_path(child))?;
        }
    }

    if errors.is_empty() {
        Ok(())
    } else {
        Err(ShellError::new(errors.join("\n")))
    }
}

pub(super) fn get(requests: TypedRequests<'_>, out: &mut Output, get: &Get) -> ShellResult {
    let watch = get.watch || get.old.word.is_some();
    let response = requests.get(&resolve_path(requests, &get.path)?, watch)?;
    let data = response.data.as_deref();
    if get.base64 {
        out.write_escaped_line(&BASE64.encode(data.unwrap_or_default()))?;
    } else if get.hex {
        out.write_unescaped(&hex_dump(data.unwrap_or_default()))?;
    } else {
        out.write_znode_data(data.unwrap_or(b"null"))?;
    }
    if get.stat {
        out.stat(&response.stat)?;
    }
    Ok(())
}

/// Converts a data argument to bytes, decoding base64 if requested.
fn parse_data(text: &str, is_base64: bool) -> Result<Bytes, ShellError> {
    if !is_base64 {
        return Ok(Bytes::copy_from_slice(text.as_bytes()));
    }
    let decoded = BASE64.decode(text);
    let data = decoded.map_err(|error| ShellError::usage(format!("invalid base64 data: {error}")));
    data.map(Bytes::from)
}

pub(super) fn create(
    requests: TypedRequests<'_>,
    out: &mut Output,
    create: &Create,
) -> ShellResult {
    // With -s the name may be empty, because the server appends the sequence number.
    let stem = create
        .path
        .strip_suffix('/')
        .filter(|stem| create.sequential && !stem.is_empty());
    let path = match stem {
        Some(stem) => format!("{}/", resolve_path(requests, stem)?),
        None if create.sequential && create.path == "/" => requests.session.server_path("") + "/",
        None => resolve_path(requests, &create.path)?,
    };

    let text = create.data.as_deref();
    let data = text
        .map(|text| parse_data(text, create.base64))
        .transpose()?;
    let acl = create
        .acl
        .as_deref()
        .map_or_else(|| Ok(Acl::open()), parse_acl)?;
    let ttl = create.ttl.unwrap_or(1);
    if !(1..=TTL_MAX).contains(&ttl) {
        return Err(ShellError::usage(format!(
            "ttl must be positive and cannot be larger than: {TTL_MAX}"
        )));
    }

    let (op, flags) = match (create.ttl, create.sequential) {
        (Some(_), false) => (OpCode::CreateTtl, 5),
        (Some(_), true) => (OpCode::CreateTtl, 6),
        (None, _) if create.container => (OpCode::CreateContainer, 4),
        (None, is_sequential) => {
            let flags = i32::from(create.ephemeral) + 2 * i32::from(is_sequential);
            (OpCode::Create, flags)
        }
    };

    let response = requests.send(op, &path, None, &|out| {
        let path = path.clone();
        let data = data.clone();
        let acl = Some(acl.clone());
        if op == OpCode::CreateTtl {
            CreateTtlRequest {
                path,
                data,
                acl,
                flags,
                ttl,
            }
            .encode(out);
        } else {
            CreateRequest {
                path,
                data,
                acl,
                flags,
            }
            .encode(out);
        }
    })?;

    let created: PathResponse = response.read()?;
    let created = created.path.unwrap_or_default();
    Ok(out.write_escaped_line(&format!("Created {}", requests.session.user_path(&created)))?)
}

pub(super) fn set(requests: TypedRequests<'_>, out: &mut Output, set: &Set) -> ShellResult {
    let data = parse_data(&set.data, set.base64)?;
    let stat = requests.set(&resolve_path(requests, &set.path)?, data, set.version)?;
    if set.stat {
        out.stat(&stat)?;
    }
    Ok(())
}

pub(super) fn delete_all(requests: TypedRequests<'_>, args: &DeleteAll) -> ShellResult {
    let top = resolve_path(requests, &args.path)?;
    if top == "/" {
        return Err(ShellError::usage(
            "cannot delete the root; specify a path below it",
        ));
    }

    requests.exists(&top, false)?;
    let mut all = vec![top.clone()];
    for children in SubtreeWalk::new(requests, top, false) {
        all.extend(children?);
    }

    // Delete children before their parents.
    all.reverse();
    let mut rest = &all[..];
    while !rest.is_empty() {
        let (batch, later) = rest.split_at(delete_batch_len(rest, args.batch));
        requests.delete_existing(batch)?;
        rest = later;
    }
    Ok(())
}

/// Returns how many of the first `paths` one multi deletes: at least one, and at most `count_max`.
fn delete_batch_len(paths: &[String], count_max: usize) -> usize {
    let mut bytes = 0;
    let fitting = paths.iter().take(count_max).take_while(|path| {
        bytes += DELETE_OP_BYTES + path.len();
        bytes <= DELETE_BATCH_BYTES_MAX
    });
    fitting.count().max(1)
}

pub(super) fn set_acl(requests: TypedRequests<'_>, out: &mut Output, set: &SetAcl) -> ShellResult {
    let acl = parse_acl(&set.acl)?;
    let top = resolve_path(requests, &set.path)?;
    let stat = requests.set_acl(&top, &acl, set.version)?;
    if set.stat {
        out.stat(&stat)?;
    }
    if set.recursive {
        for children in SubtreeWalk::new(requests, top, false) {
            requests.set_all_acls(&children?, &acl, set.version)?;
        }
    }
    Ok(())
}

/// Splits an ACL into entries at commas, except for those inside an X.509 subject, as in
/// `x509:CN=reports,O=Example:r`.
fn split_acl_entries(text: &str) -> Vec<String> {
    let mut entries: Vec<String> = Vec::new();
    for part in text.split(',') {
        let is_attribute = part
            .split(':')
            .next()
            .is_some_and(|name| name.contains('='));
        let is_continued = |entry: &&mut String| {
            let is_subject = entry.starts_with("x509:") && entry.matches(':').count() == 1;
            is_subject && (is_attribute || entry.ends_with('\\'))
        };
        match entries.last_mut().filter(is_continued) {
            Some(entry) => {
                entry.push(',');
                entry.push_str(part);
            }
            None => entries.push(part.to_owned()),
        }
    }
    entries
}

/// Parses `scheme:id:perms,…`. An id may contain colons.
fn parse_acl(text: &str) -> Result<Vec<Acl>, ShellError> {
    let entry = |text: &str| {
        let parts = text.split_once(':').and_then(|(scheme, rest)| {
            let (id, letters) = rest.rsplit_once(':')?;
            Some((scheme, id, letters))
        });
        let (scheme, id, letters) =
            parts.ok_or_else(|| format!("{text} does not have the form scheme:id:perm"))?;

        let mut entry = Acl {
            perms: 0,
            id: Id::new(scheme, id),
        };
        for letter in letters.chars() {
            entry.perms |= match letter {
                'c' => perms::CREATE,
                'd' => perms::DELETE,
                'r' => perms::READ,
                'w' => perms::WRITE,
                'a' => perms::ADMIN,
                _ => {
                    return Err(format!(
                        "Unknown perm type: {letter}; expected letters of cdrwa"
                    ));
                }
            };
        }
        Ok(entry)
    };

    let acl: Result<Vec<Acl>, String> = split_acl_entries(text)
        .iter()
        .map(|text| entry(text))
        .collect();
    acl.map_err(ShellError::usage)
}

pub(super) fn add_auth(
    requests: TypedRequests<'_>,
    scheme: &str,
    auth: Option<&str>,
) -> ShellResult {
    let auth = Bytes::copy_from_slice(auth.unwrap_or_default().as_bytes());
    match requests.session.add_identity(scheme, auth)?.err {
        0 => Ok(()),
        // Do not echo the scheme: in `addauth user:password` it contains the password.
        _ if scheme.contains(':') => Err(ShellError::new(
            "KeeperErrorCode = AuthFailed: expected a scheme first, as in addauth digest USER:PASSWORD",
        )),
        _ => Err(ShellError::new(format!(
            "KeeperErrorCode = AuthFailed: the server rejected the credentials for scheme {scheme}"
        ))),
    }
}

pub(super) fn sync(requests: TypedRequests<'_>, out: &mut Output, path: &str) -> ShellResult {
    let path = Some(resolve_path(requests, path)?);
    let answer = requests.session.request(OpCode::Sync, None, &|out| {
        OptPathRequest { path: path.clone() }.encode(out);
    })?;
    match answer.err {
        0 => Ok(out.write_escaped_line("Sync is OK")?),
        err => Err(ShellError::new(format!("Sync has failed. rc={err}"))),
    }
}

pub(super) fn print_ephemerals(
    requests: TypedRequests<'_>,
    out: &mut Output,
    prefix: Option<&str>,
) -> ShellResult {
    let prefix = match prefix {
        Some(prefix) if !prefix.starts_with('/') => {
            return Err(ShellError::usage(format!(
                "{prefix}: a path must start with /"
            )));
        }
        Some(prefix) => requests.session.server_path(prefix),
        None => requests.session.server_path("/"),
    };

    let response = requests.send(OpCode::GetEphemerals, &prefix, None, &|out| {
        out.string(&prefix)
    })?;

    let mut reader = Reader::new(&response.body);
    let paths: Vec<String> = reader.vector("ephemerals")?.unwrap_or_default();
    let paths: Vec<String> = paths
        .iter()
        .map(|path| requests.session.user_path(path))
        .collect();
    Ok(out.list(&paths)?)
}

pub(super) fn print_descendant_count(
    requests: TypedRequests<'_>,
    out: &mut Output,
    path: &str,
) -> ShellResult {
    let path = resolve_path(requests, path)?;
    let answer = requests.send(OpCode::GetAllChildrenNumber, &path, None, &|out| {
        PathRequest { path: path.clone() }.encode(out);
    })?;
    let count = Reader::new(&answer.body).int("totalNumber")?;
    Ok(out.write_escaped_line(&count.to_string())?)
}

pub(super) fn add_watch(requests: TypedRequests<'_>, watch: &AddWatch) -> ShellResult {
    let path = resolve_path(requests, &watch.path)?;
    let (mode, kind) = match watch.mode {
        AddWatchMode::Persistent => (0, WatchMode::Persistent),
        AddWatchMode::PersistentRecursive => (1, WatchMode::PersistentRecursive),
    };
    requests.send(OpCode::AddWatch, &path, Some(kind), &|out| {
        let path = path.clone();
        AddWatchRequest { path, mode }.encode(out);
    })?;
    Ok(())
}

pub(super) fn remove_watches(requests: TypedRequests<'_>, args: &RemoveWatches) -> ShellResult {
    let path = resolve_path(requests, &args.path)?;
    let kind = match args {
        args if args.children => WatcherType::Children,
        args if args.data => WatcherType::Data,
        args if args.persistent => WatcherType::Persistent,
        args if args.recursive => WatcherType::PersistentRecursive,
        _ => WatcherType::Any,
    };
    let removed = requests.send(OpCode::RemoveWatches, &path, None, &|out| {
        let (path, kind) = (path.clone(), kind as i32);
        WatchesRequest { path, kind }.encode(out);
    });
    if removed.is_ok() || args.local {
        requests.session.forget_watches(&path, kind);
        return Ok(());
    }
    removed.map(drop)
}

pub(super) fn who_am_i(requests: TypedRequests<'_>, out: &mut Output) -> ShellResult {
    let answer = requests.send(OpCode::WhoAmI, "", None, &|_| ())?;
    let mut reader = Reader::new(&answer.body);
    let identities: Vec<ClientInfo> = reader.vector("clientInfo")?.unwrap_or_default();
    out.write_escaped_line("Auth scheme: User")?;
    for identity in identities {
        out.write_escaped_line(&format!("{}: {}", identity.scheme, identity.user))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_invalid_paths_locally() {
        for (path, reason) in [
            ("a", "Path must start with / character"),
            ("/a/", "Path must not end with / character"),
            (
                "/ab//c",
                "Invalid path string \"/ab//c\" caused by empty node name specified @4",
            ),
            (
                "/a/./b",
                "Invalid path string \"/a/./b\" caused by relative paths not allowed @3",
            ),
            (
                "/a/..",
                "Invalid path string \"/a/..\" caused by relative paths not allowed @4",
            ),
            (
                "/ä/b\u{1}",
                "Invalid path string \"/ä/b\u{1}\" caused by invalid character @4",
            ),
        ] {
            assert_eq!(invalid_path_message(path).as_deref(), Some(reason));
        }
        assert_eq!(invalid_path_message("/a/b"), None);
    }

    #[test]
    fn parses_acls_like_zkcli() {
        let read = parse_acl("world:anyone:r,digest:joe:h=:cdrwa,ip:::1:w").unwrap();
        let read: Vec<_> = read
            .iter()
            .map(|entry| (entry.perms, entry.id.id.as_deref()))
            .collect();
        assert_eq!(
            read,
            [(1, Some("anyone")), (31, Some("joe:h=")), (2, Some("::1"))]
        );
        for text in [
            "",
            "bogus",
            "world:anyone",
            "world:anyone:x",
            "x509:CN=a,ip:::1:w",
            "sasl:bob,sasl:ann=:r",
        ] {
            assert!(parse_acl(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn x509_subject_may_contain_commas() {
        let read = parse_acl(r"x509:CN=a,O=Example\, Inc.,C=DE:cdrwa,sasl:bob:r").unwrap();
        let read: Vec<_> = read.iter().map(|entry| entry.id.id.as_deref()).collect();
        assert_eq!(read, [Some(r"CN=a,O=Example\, Inc.,C=DE"), Some("bob")]);
    }
}
