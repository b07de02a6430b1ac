//! Reads and validates the JSON document of `zkd tree export`.
//!
//! The file may have been edited or reformatted, also on Windows, so byte order marks, UTF-16, CRLF
//! and any order of the znodes are accepted. Unknown fields are rejected: a misspelled `acl` would
//! otherwise make a znode public.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, Read};
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::de::value::MapAccessDeserializer;
use serde::de::{self, IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use zkd::ids::SessionId;
use zkd::path;
use zkd::record::data::{Acl, Id, perms};
use zkd_runtime::status::ProcessStatus;
use zkd_state::auth;
use zkd_state::tree::{EphemeralKind, TTL_MS_MAX};

use super::super::{print_stderr, walk};
use super::export::FORMAT;

/// The ACL schemes that need no custom authentication provider.
const KNOWN_SCHEMES: [&str; 6] = ["world", "auth", "digest", "ip", "sasl", "x509"];

/// Reason why a file is not a valid export.
#[derive(Debug, thiserror::Error)]
pub(super) enum ImportError {
    #[error("failed to read: {0}")]
    Read(#[from] io::Error),
    #[error("the file is not valid text; save it as UTF-8")]
    Encoding,
    #[error("{0}; expected the output of `zkd tree export`")]
    Json(#[from] serde_json::Error),
    #[error("unknown format {0:?}; expected {FORMAT:?}")]
    Format(String),
    #[error("the file has no znodes")]
    Empty,
    #[error("{0} appears twice")]
    Duplicate(String),
    #[error("the parent of {0} is missing; the znodes must form one subtree")]
    Orphan(String),
    #[error("the parent of {0} is ephemeral, and ephemerals cannot have children")]
    EphemeralParent(String),
}

/// Reason why one znode of an export is invalid. The JSON parser adds the line and column.
#[derive(Debug, thiserror::Error)]
enum ZnodeError {
    #[error("invalid znode path {0:?}")]
    Path(String),
    #[error("{0} has both \"text\" and \"data\"")]
    TwoValues(String),
    #[error("\"data\" of {0} is not base64 ({1}); use \"text\" for plain text")]
    Base64(String, base64::DecodeError),
    #[error("invalid permissions {1:?} in the ACL of {0}; expected letters of cdrwa")]
    Perms(String, String),
    #[error("invalid scheme {1:?} in the ACL of {0}; expected one such as world, digest or ip")]
    Scheme(String, String),
    #[error("invalid id {1:?} in the ACL of {0}; expected {2}")]
    AclId(String, String, &'static str),
    #[error("invalid \"ttl\" of {0}; the type \"ttl\", and no other, needs 1 to {TTL_MS_MAX} ms")]
    Ttl(String),
}

#[derive(Deserialize)]
#[serde(expecting = "an object with the fields format and znodes")]
struct Document {
    format: String,
    znodes: Vec<ImportedZnode>,
}

/// A validated znode of an export.
pub(super) struct ImportedZnode {
    pub(super) path: String,
    pub(super) data: Option<Vec<u8>>,
    pub(super) acl: Vec<Acl>,
    pub(super) kind: EphemeralKind,
    pub(super) next_sequence: i32,
}

/// A znode as the file has it.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ZnodeFields {
    path: String,
    text: Option<String>,
    data: Option<String>,
    acl: Vec<AclFields>,
    #[serde(rename = "type", default)]
    kind: KindName,
    ttl: Option<i64>,
    #[serde(rename = "nextSequence", default)]
    next_sequence: i32,
    #[serde(rename = "owner", default)]
    _owner: IgnoredAny,
    #[serde(rename = "czxid", default)]
    _czxid: IgnoredAny,
    #[serde(rename = "ctime", default)]
    _ctime: IgnoredAny,
    #[serde(rename = "mzxid", default)]
    _mzxid: IgnoredAny,
    #[serde(rename = "mtime", default)]
    _mtime: IgnoredAny,
    #[serde(rename = "version", default)]
    _version: IgnoredAny,
    #[serde(rename = "aversion", default)]
    _aversion: IgnoredAny,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an ACL entry")]
struct AclFields {
    scheme: String,
    id: String,
    perms: String,
}

#[derive(Clone, Copy, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
enum KindName {
    #[default]
    Persistent,
    Ephemeral,
    Container,
    Ttl,
}

/// Parser of one znode. It validates before it returns, so that an error has that znode's position.
struct ZnodeVisitor;

impl<'de> Visitor<'de> for ZnodeVisitor {
    type Value = ImportedZnode;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a znode")
    }

    fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<ImportedZnode, A::Error> {
        let fields = ZnodeFields::deserialize(MapAccessDeserializer::new(fields))?;
        fields.validate().map_err(de::Error::custom)
    }
}

impl<'de> Deserialize<'de> for ImportedZnode {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        input.deserialize_map(ZnodeVisitor)
    }
}

impl ZnodeFields {
    fn validate(self) -> Result<ImportedZnode, ZnodeError> {
        let path = self.path;
        if !path::is_valid(&path) {
            return Err(ZnodeError::Path(path));
        }

        let data = match (self.text, self.data.map(|data| BASE64.decode(data))) {
            (Some(_), Some(_)) => return Err(ZnodeError::TwoValues(path)),
            (_, Some(Err(error))) => return Err(ZnodeError::Base64(path, error)),
            (_, Some(Ok(data))) => Some(data),
            (text, None) => text.map(String::into_bytes),
        };
        let kind = match (self.kind, self.ttl) {
            (KindName::Persistent, None) => EphemeralKind::Persistent,
            (KindName::Ephemeral, None) => EphemeralKind::Ephemeral(SessionId::NONE),
            (KindName::Container, None) => EphemeralKind::Container,
            (KindName::Ttl, Some(ttl_ms @ 1..=TTL_MS_MAX)) => EphemeralKind::Ttl(ttl_ms),
            _ => return Err(ZnodeError::Ttl(path)),
        };

        let mut acl = Vec::with_capacity(self.acl.len());
        for entry in self.acl {
            let Some(perms) = parse_perms(&entry.perms) else {
                return Err(ZnodeError::Perms(path, entry.perms));
            };
            let id = Id::new(&entry.scheme, &entry.id);
            let parsed = Acl { perms, id };
            entry.validate_identity(&parsed, &path)?;
            acl.push(parsed);
        }

        Ok(ImportedZnode {
            path,
            data,
            acl,
            kind,
            next_sequence: self.next_sequence,
        })
    }
}

impl AclFields {
    /// Rejects a scheme or an id that no server accepts. `parsed` is the same entry.
    fn validate_identity(self, parsed: &Acl, path: &str) -> Result<(), ZnodeError> {
        let normalized = self.scheme.trim().to_ascii_lowercase();
        let is_misspelled = normalized != self.scheme && KNOWN_SCHEMES.contains(&&*normalized);
        if normalized.is_empty() || is_misspelled {
            return Err(ZnodeError::Scheme(path.to_owned(), self.scheme));
        }
        let expected = match &*normalized {
            "world" => "anyone",
            "digest" => "USER:HASH",
            "ip" => "ADDRESS or ADDRESS/BITS",
            _ => return Ok(()),
        };
        auth::fixup_acl(Some(std::slice::from_ref(parsed)), &[], usize::MAX)
            .map(drop)
            .map_err(|_| ZnodeError::AclId(path.to_owned(), self.id, expected))
    }
}

/// Warns once of each ACL scheme that needs a custom authentication provider.
pub(super) fn warn_of_unknown_schemes(znodes: &[ImportedZnode]) {
    let mut first_paths = BTreeMap::new();
    for znode in znodes {
        let schemes = znode.acl.iter().filter_map(|e| e.id.scheme.as_deref());
        for scheme in schemes.filter(|scheme| !KNOWN_SCHEMES.contains(scheme)) {
            first_paths.entry(scheme).or_insert(&znode.path);
        }
    }
    for (scheme, path) in first_paths {
        print_stderr(&format!(
            "warning: unknown scheme {scheme:?} in the ACL of {path}; the import stops there \
             unless the servers have an authentication provider for it"
        ));
    }
}

fn parse_perms(letters: &str) -> Option<i32> {
    letters.chars().try_fold(0, |bits, letter| {
        let bit = match letter {
            'c' => perms::CREATE,
            'd' => perms::DELETE,
            'r' => perms::READ,
            'w' => perms::WRITE,
            'a' => perms::ADMIN,
            _ => return None,
        };
        Some(bits | bit)
    })
}

/// Reads an export from a file or, for `-`, from stdin. Returns its znodes in path order.
pub(super) fn read(file: &Path) -> Result<Vec<ImportedZnode>, ImportError> {
    let input: Box<dyn Read> = if file == Path::new("-") {
        Box::new(io::stdin())
    } else {
        Box::new(std::fs::File::open(file)?)
    };

    // The parsed znodes take at least as much memory again, and the input may be endless.
    let max = ProcessStatus::memory_limit_bytes() / 4;
    let mut bytes = Vec::new();
    if input.take(max).read_to_end(&mut bytes)? as u64 == max {
        let problem = format!(
            "the export exceeds {} MiB, a quarter of this process's memory; import smaller subtrees",
            max >> 20
        );
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, problem).into());
    }
    parse(&bytes)
}

fn parse(bytes: &[u8]) -> Result<Vec<ImportedZnode>, ImportError> {
    // A byte order mark selects UTF-16, which Windows PowerShell's `>` writes.
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    if is_malformed {
        return Err(ImportError::Encoding);
    }

    let Document { format, mut znodes } = serde_json::from_str(&text)?;
    if format != FORMAT {
        return Err(ImportError::Format(format));
    }
    if znodes.is_empty() {
        return Err(ImportError::Empty);
    }

    znodes.sort_by(|a, b| walk::compare_paths(&a.path, &b.path));
    for (previous, znode) in znodes.iter().zip(&znodes[1..]) {
        let path = &znode.path;
        if *path == previous.path {
            return Err(ImportError::Duplicate(path.clone()));
        }
        let parent = path::parent(path).unwrap_or_default();
        match znodes.binary_search_by(|other| walk::compare_paths(&other.path, parent)) {
            Err(_) => return Err(ImportError::Orphan(path.clone())),
            Ok(at) if matches!(znodes[at].kind, EphemeralKind::Ephemeral(_)) => {
                return Err(ImportError::EphemeralParent(path.clone()));
            }
            Ok(_) => {}
        }
    }
    Ok(znodes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn document(znodes: &[&str]) -> String {
        let acl = r#""acl":[{"scheme":"world","id":"anyone","perms":"r"}]"#;
        let lines: Vec<_> = znodes.iter().map(|z| format!("{{{z},{acl}}}")).collect();
        let znodes = lines.join(",\n");
        format!("{{\"format\":\"{FORMAT}\",\"znodes\":[\n{znodes}\n]}}\n")
    }

    #[test]
    fn encodings_and_line_ends_give_the_same_znodes() {
        let plain = document(&[
            r#""path":"/a/b","data":"AP8=""#,
            r#""path":"/a","text":"é\r\n""#,
        ]);
        let windows = format!("\u{feff}{}", plain.replace('\n', "\r\n"));
        let little = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big = windows.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for bytes in [plain.into_bytes(), windows.into_bytes(), little, big] {
            let znodes = parse(&bytes).unwrap().into_iter();
            let found: Vec<_> = znodes.map(|z| (z.path, z.data.unwrap())).collect();
            let expected = [("/a".into(), "é\r\n".into()), ("/a/b".into(), vec![0, 255])];
            assert_eq!(found, expected);
        }
    }

    #[test]
    fn invalid_input_names_the_problem_and_its_place() {
        for (second, expected) in [
            (r#""path":"/a/","text":"""#, &["path \"/a/\"", "line 3"][..]),
            (
                r#""path":"/a/b","data":"?""#,
                &["/a/b is not base64", "line 3"],
            ),
            (
                r#""path":"/a/b","txet":"""#,
                &["unknown field `txet`", "line 3"],
            ),
            (r#""path":"/a/b","type":"ttl""#, &["\"ttl\" of /a/b"]),
            (r#""path":"/a""#, &["/a appears twice"]),
            (r#""path":"/a/b/c""#, &["parent of /a/b/c is missing"]),
        ] {
            let text = document(&[r#""path":"/a""#, second, r#""path":"/a/z""#]);
            let message = parse(text.as_bytes()).err().unwrap().to_string();
            assert!(
                expected.iter().all(|part| message.contains(part)),
                "{message}"
            );
        }
        let text = document(&[r#""path":"/a""#]);
        assert!(parse(&text.as_bytes()[..text.len() - 3]).is_err());
    }
}
