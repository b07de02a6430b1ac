//! The commands for znodes and their data, ACLs and watches.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use zkd::jute::{Reader, Record};
use zkd::record::data::{Acl, Id, perms};
use zkd::record::opcode::OpCode;
use zkd::record::proto::{
    AddWatchRequest, ClientInfo, CreateRequest, CreateTtlRequest, OptPathRequest, PathRequest,
    PathResponse, WatchesRequest,
};
use zkd::watch::{WatchMode, WatcherType};

use super::asker::{Asker, join};
use super::grammar::{AddWatch, Create, DeleteAll, Get, Ls, Mode, RemoveWatches, Set, SetAcl};
use super::refusal::{EXIT_REFUSED, Refusal};
use super::show::{Out, hex_dump};

/// Maximum TTL in ms. It takes 40 bits of the `ephemeralOwner` field.
const TTL_MAX: i64 = (1 << 40) - 1;

pub(super) type Done = Result<(), Refusal>;

/// Validates a path locally, as zkCli does, and returns the server path.
pub(super) fn real(ask: Asker<'_>, path: &str) -> Result<String, Refusal> {
    match wrong(path) {
        None => Ok(ask.link.real(path)),
        Some(reason) => Err(Refusal::usage(reason)),
    }
}

/// Returns Apache's error message for an invalid path, with the position of the fault.
fn wrong(path: &str) -> Option<String> {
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
                Some(place) => {
                    reason = format!("invalid character @{}", at + place);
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

pub(super) fn ls(ask: Asker<'_>, out: &mut Out, ls: &Ls) -> Done {
    let path = real(ask, &ls.path)?;
    let watch = ls.watch || ls.old.word.is_some();
    if !ls.recursive {
        let answer = ask.children(&path, watch)?;
        out.list(&answer.children)?;
        if ls.stat {
            out.stat(&answer.stat)?;
        }
        return Ok(());
    }
    ask.get(&path, watch)?;
    out.line(&ask.link.shown(&path))?;
    // List all children of a znode before descending into the first one.
    let (mut left, mut refused) = (vec![path], Vec::new());
    while let Some(parent) = left.pop() {
        let children = match ask.children_left(&parent, watch) {
            Err(refusal) if refusal.code == EXIT_REFUSED => {
                refused.push(refusal.message); // keep listing the readable znodes
                continue;
            }
            children => children?,
        };
        let children: Vec<String> = children.iter().map(|name| join(&parent, name)).collect();
        for child in &children {
            out.line(&ask.link.shown(child))?;
        }
        left.extend(children.into_iter().rev());
    }
    if refused.is_empty() {
        Ok(())
    } else {
        Err(Refusal::new(refused.join("\n")))
    }
}

pub(super) fn get(ask: Asker<'_>, out: &mut Out, get: &Get) -> Done {
    let watch = get.watch || get.old.word.is_some();
    let answer = ask.get(&real(ask, &get.path)?, watch)?;
    let data = answer.data.as_deref();
    if get.base64 {
        out.line(&BASE64.encode(data.unwrap_or_default()))?;
    } else if get.hex {
        out.text(&hex_dump(data.unwrap_or_default()))?;
    } else {
        out.data(data.unwrap_or(b"null"))?;
    }
    if get.stat {
        out.stat(&answer.stat)?;
    }
    Ok(())
}

/// Converts a data argument to bytes, decoding base64 if requested.
fn data(text: &str, is_base64: bool) -> Result<Bytes, Refusal> {
    if !is_base64 {
        return Ok(Bytes::copy_from_slice(text.as_bytes()));
    }
    let decoded = BASE64.decode(text);
    let data = decoded.map_err(|error| Refusal::usage(format!("invalid base64 data: {error}")));
    data.map(Bytes::from)
}

pub(super) fn create(ask: Asker<'_>, out: &mut Out, create: &Create) -> Done {
    // With -s the name may be empty, because the server appends the sequence number.
    let stem = create
        .path
        .strip_suffix('/')
        .filter(|stem| create.sequential && !stem.is_empty());
    let path = match stem {
        Some(stem) => format!("{}/", real(ask, stem)?),
        None if create.sequential && create.path == "/" => ask.link.real("") + "/",
        None => real(ask, &create.path)?,
    };
    let text = create.data.as_deref();
    let data = text.map(|text| data(text, create.base64)).transpose()?;
    let acl = create.acl.as_deref().map_or_else(|| Ok(Acl::open()), acl)?;
    let ttl = create.ttl.unwrap_or(1);
    if !(1..=TTL_MAX).contains(&ttl) {
        return Err(Refusal::usage(format!(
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
    let answer = ask.ask(op, &path, None, &|out| {
        let (path, data, acl) = (path.clone(), data.clone(), Some(acl.clone()));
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
    let made: PathResponse = answer.read()?;
    let made = made.path.unwrap_or_default();
    Ok(out.line(&format!("Created {}", ask.link.shown(&made)))?)
}

pub(super) fn set(ask: Asker<'_>, out: &mut Out, set: &Set) -> Done {
    let data = data(&set.data, set.base64)?;
    let stat = ask.set(&real(ask, &set.path)?, data, set.version)?;
    if set.stat {
        out.stat(&stat)?;
    }
    Ok(())
}

pub(super) fn delete_all(ask: Asker<'_>, args: &DeleteAll) -> Done {
    let top = real(ask, &args.path)?;
    if top == "/" {
        return Err(Refusal::usage(
            "cannot delete the root; specify a path below it",
        ));
    }
    let mut all = vec![top];
    let mut at = 0;
    while let Some(parent) = all.get(at).cloned() {
        let children = if at == 0 {
            ask.children(&parent, false)?.children
        } else {
            ask.children_left(&parent, false)?
        };
        all.extend(children.iter().map(|name| join(&parent, name)));
        at += 1;
    }
    // Delete children before their parents.
    all.reverse();
    for batch in all.chunks(args.batch.max(1)) {
        ask.delete_together(batch)?;
    }
    Ok(())
}

pub(super) fn set_acl(ask: Asker<'_>, out: &mut Out, set: &SetAcl) -> Done {
    let acl = acl(&set.acl)?;
    let top = real(ask, &set.path)?;
    let stat = ask.set_acl(&top, &acl, set.version)?;
    if set.stat {
        out.stat(&stat)?;
    }
    let mut left = if set.recursive { vec![top] } else { Vec::new() };
    while let Some(parent) = left.pop() {
        for name in ask.children_left(&parent, false)? {
            let child = join(&parent, &name);
            ask.set_acl(&child, &acl, set.version)?;
            left.push(child);
        }
    }
    Ok(())
}

/// Splits an ACL into entries at commas, except for those inside an X.509 subject, as in
/// `x509:CN=reports,O=Example:r`.
fn entries(text: &str) -> Vec<String> {
    let mut entries: Vec<String> = Vec::new();
    for part in text.split(',') {
        let names_more = part
            .split(':')
            .next()
            .is_some_and(|name| name.contains('='));
        let goes_on = |entry: &&mut String| {
            let is_subject = entry.starts_with("x509:") && entry.matches(':').count() == 1;
            is_subject && (names_more || entry.ends_with('\\'))
        };
        match entries.last_mut().filter(goes_on) {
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
fn acl(text: &str) -> Result<Vec<Acl>, Refusal> {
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
    let acl: Result<Vec<Acl>, String> = entries(text).iter().map(|text| entry(text)).collect();
    acl.map_err(Refusal::usage)
}

pub(super) fn add_auth(ask: Asker<'_>, scheme: &str, auth: Option<&str>) -> Done {
    let auth = Bytes::copy_from_slice(auth.unwrap_or_default().as_bytes());
    match ask.link.add_identity(scheme, auth)?.err {
        0 => Ok(()),
        // Do not echo the scheme: in `addauth user:password` it contains the password.
        _ if scheme.contains(':') => Err(Refusal::new(
            "KeeperErrorCode = AuthFailed: expected a scheme first, as in addauth digest USER:PASSWORD",
        )),
        _ => Err(Refusal::new(format!(
            "KeeperErrorCode = AuthFailed: the server rejected the credentials for scheme {scheme}"
        ))),
    }
}

pub(super) fn sync(ask: Asker<'_>, out: &mut Out, path: &str) -> Done {
    let path = Some(real(ask, path)?);
    let answer = ask.link.ask(OpCode::Sync, None, &|out| {
        OptPathRequest { path: path.clone() }.encode(out);
    })?;
    match answer.err {
        0 => Ok(out.line("Sync is OK")?),
        err => Err(Refusal::new(format!("Sync has failed. rc={err}"))),
    }
}

pub(super) fn ephemerals(ask: Asker<'_>, out: &mut Out, prefix: Option<&str>) -> Done {
    let prefix = match prefix {
        Some(prefix) if !prefix.starts_with('/') => {
            return Err(Refusal::usage(format!("{prefix}: a path must start with /")));
        }
        Some(prefix) => ask.link.real(prefix),
        None => ask.link.real("/"),
    };
    let answer = ask.ask(OpCode::GetEphemerals, &prefix, None, &|out| {
        out.string(&prefix)
    })?;
    let mut reader = Reader::new(&answer.body);
    let paths: Vec<String> = reader.vector("ephemerals")?.unwrap_or_default();
    let paths: Vec<String> = paths.iter().map(|path| ask.link.shown(path)).collect();
    Ok(out.list(&paths)?)
}

pub(super) fn count(ask: Asker<'_>, out: &mut Out, path: &str) -> Done {
    let path = real(ask, path)?;
    let answer = ask.ask(OpCode::GetAllChildrenNumber, &path, None, &|out| {
        PathRequest { path: path.clone() }.encode(out);
    })?;
    let count = Reader::new(&answer.body).int("totalNumber")?;
    Ok(out.line(&count.to_string())?)
}

pub(super) fn add_watch(ask: Asker<'_>, watch: &AddWatch) -> Done {
    let path = real(ask, &watch.path)?;
    let (mode, kind) = match watch.mode {
        Mode::Persistent => (0, WatchMode::Persistent),
        Mode::PersistentRecursive => (1, WatchMode::PersistentRecursive),
    };
    ask.ask(OpCode::AddWatch, &path, Some(kind), &|out| {
        let path = path.clone();
        AddWatchRequest { path, mode }.encode(out);
    })?;
    Ok(())
}

pub(super) fn remove_watches(ask: Asker<'_>, args: &RemoveWatches) -> Done {
    let path = real(ask, &args.path)?;
    let kind = match args {
        args if args.children => WatcherType::Children,
        args if args.data => WatcherType::Data,
        args if args.persistent => WatcherType::Persistent,
        args if args.recursive => WatcherType::PersistentRecursive,
        _ => WatcherType::Any,
    };
    let removed = ask.ask(OpCode::RemoveWatches, &path, None, &|out| {
        let (path, kind) = (path.clone(), kind as i32);
        WatchesRequest { path, kind }.encode(out);
    });
    if removed.is_ok() || args.local {
        ask.link.forget_watches(&path, kind);
        return Ok(());
    }
    removed.map(drop)
}

pub(super) fn who_am_i(ask: Asker<'_>, out: &mut Out) -> Done {
    let answer = ask.ask(OpCode::WhoAmI, "", None, &|_| ())?;
    let mut reader = Reader::new(&answer.body);
    let identities: Vec<ClientInfo> = reader.vector("clientInfo")?.unwrap_or_default();
    out.line("Auth scheme: User")?;
    for identity in identities {
        out.line(&format!("{}: {}", identity.scheme, identity.user))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_that_no_server_is_asked_for() {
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
            assert_eq!(wrong(path).as_deref(), Some(reason));
        }
        assert_eq!(wrong("/a/b"), None);
    }

    #[test]
    fn acls_as_zkcli_takes_them() {
        let read = acl("world:anyone:r,digest:joe:h=:cdrwa,ip:::1:w").unwrap();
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
            assert!(acl(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn the_subject_of_a_certificate_has_commas() {
        let read = acl(r"x509:CN=a,O=Example\, Inc.,C=DE:cdrwa,sasl:bob:r").unwrap();
        let read: Vec<_> = read.iter().map(|entry| entry.id.id.as_deref()).collect();
        assert_eq!(read, [Some(r"CN=a,O=Example\, Inc.,C=DE"), Some("bob")]);
    }
}
