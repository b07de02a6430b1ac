//! Which ensemble a server belongs to, and how it announces that to other servers.
//!
//! The announcement is a trailer after the last field of a message, where Apache ZooKeeper and
//! earlier releases of zkd do not read: the identity as text, its length (2 bytes) and [`MAGIC`].
//!
//! Invariant: two servers are rejected only if both announce a value and the values differ, or
//! if one has left the other's ensemble.

mod exchange;
mod summary;

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use zkd_proto::ids::{ServerId, Zxid};
use zkd_proto::log;
use zkd_state::data_state::{Contact, DataStatus, are_different_ids};

pub use self::exchange::{IdentityAction, IdentityExchange};
pub use self::summary::TreeSource;

/// The last bytes of a message with a trailer. Invalid as UTF-8, so no member list ends with them.
const MAGIC: &[u8] = b"\xffzkd-id\xff";
/// Limit on a restore's name in a trailer, which is part of every vote.
const RESTORE_NAME_CHARS_MAX: usize = 100;

/// The `zkd restore --new-ensemble` that wrote an ensemble id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreOrigin {
    /// The id that the restore wrote. The server may have given it up since.
    pub(crate) ensemble: String,
    /// The start of the restore's name, for messages.
    pub(crate) name: String,
    /// The last zxid of the backup.
    pub(crate) zxid: i64,
}

/// The ensemble that a server belongs to, as far as the server can prove it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Identity {
    /// The ensemble id: hex digits that a leader chose or a restore wrote.
    #[serde(skip_serializing_if = "Option::is_none")]
    ensemble: Option<String>,
    /// `NAMESPACE/NAME` of a pod's StatefulSet. A pod has it even before it has data.
    #[serde(skip_serializing_if = "Option::is_none")]
    stateful_set: Option<String>,
    /// The id that `zkd data keep --new-ensemble` has given up.
    #[serde(skip_serializing_if = "Option::is_none")]
    left: Option<String>,
    /// True if a crash of the sender would lose its id.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_unstored: bool,
    /// The restore that wrote the id. It only explains a rejection, and never causes one.
    #[serde(skip_serializing_if = "Option::is_none")]
    restore: Option<RestoreOrigin>,
    /// In a vote, the sender's `MemberSummary`. It is no part of the identity, and is parsed
    /// separately, so that one of a later release cannot invalidate the trailer.
    #[serde(skip_serializing_if = "Option::is_none")]
    summary: Option<serde_json::Value>,
}

impl Identity {
    /// Returns true if there is nothing to announce.
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns true if `other` is certainly of another ensemble.
    fn conflicts_with(&self, other: &Self) -> bool {
        let has_left = |a: &Self, b: &Self| a.left.is_some() && a.left == b.ensemble;
        are_different_ids(self.ensemble.as_ref(), other.ensemble.as_ref())
            || are_different_ids(self.stateful_set.as_ref(), other.stateful_set.as_ref())
            || has_left(self, other)
            || has_left(other, self)
    }

    /// Describes the difference if the servers' restores share only the backup or only the name.
    /// Restores that share neither are unrelated.
    fn describe_restore_mismatch(&self, other: &Self) -> Option<String> {
        let (own, theirs) = self.restore.as_ref().zip(other.restore.as_ref())?;
        match (own.zxid == theirs.zxid, own.name == theirs.name) {
            (true, false) => Some(format!(
                "the servers were restored under different names: {:?} here, and {:?} on the \
                 other server",
                own.name,
                shorten_restore_name(&theirs.name)
            )),
            (false, true) => Some(format!(
                "the servers were restored from different backups: up to zxid {} here, and up to \
                 {} on the other server",
                Zxid(own.zxid),
                Zxid(theirs.zxid)
            )),
            _ => None,
        }
    }

    /// Returns `message` followed by this identity as a trailer.
    fn append_to(&self, message: &[u8]) -> Vec<u8> {
        let text = serde_json::to_vec(self).expect("strings can be serialized");
        let length = u16::try_from(text.len()).expect("ids and object names are short");
        [message, &text, &length.to_be_bytes(), MAGIC].concat()
    }

    /// Splits `bytes` into the message and the identity, if they end with a valid trailer.
    fn split_from(bytes: &[u8]) -> Option<(&[u8], Self)> {
        let (rest, length) = bytes.strip_suffix(MAGIC)?.split_last_chunk()?;
        let start = rest.len().checked_sub(u16::from_be_bytes(*length).into())?;
        let identity: Self = serde_json::from_slice(&rest[start..]).ok()?;
        let mut ids = identity.ensemble.iter().chain(&identity.left);
        let is_valid = ids.all(|id| is_ensemble_id(id));
        is_valid.then_some((&rest[..start], identity))
    }
}

/// Returns the part of a restore's name that is stored, announced and logged.
pub(crate) fn shorten_restore_name(name: &str) -> String {
    name.chars().take(RESTORE_NAME_CHARS_MAX).collect()
}

/// Returns true if `text` has the form of an ensemble id.
pub(crate) fn is_ensemble_id(text: &str) -> bool {
    (1..=64).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.ensemble.as_deref().unwrap_or("no id yet"))?;
        match &self.stateful_set {
            Some(name) => write!(f, ", StatefulSet {}", name.escape_debug()),
            None => Ok(()),
        }
    }
}

/// This server's identity, shared by the driver and the ports. The default announces nothing.
#[derive(Clone, Debug, Default)]
pub struct SharedIdentity {
    /// Has the ensemble id.
    pub status: Arc<DataStatus>,
    /// `NAMESPACE/NAME` of a pod's StatefulSet.
    pub stateful_set: Option<String>,
    /// The id that `zkd data keep --new-ensemble` has given up.
    pub left: Option<String>,
    /// The last restore of this server's data.
    pub restore: Option<RestoreOrigin>,
    /// Has the current size of a serving server's data.
    pub tree: TreeSource,
}

impl SharedIdentity {
    fn get(&self) -> Identity {
        let facts = self.status.facts();
        Identity {
            ensemble: facts.ensemble_id.clone(),
            is_unstored: facts.is_id_unstored,
            stateful_set: self.stateful_set.clone(),
            left: self.left.clone(),
            restore: (self.restore.clone())
                .filter(|it| Some(&it.ensemble) == facts.ensemble_id.as_ref()),
            summary: None,
        }
    }

    /// Returns true if this server announces something for which another server could reject it.
    pub fn has_identity(&self) -> bool {
        !self.get().is_empty()
    }

    /// Returns the payload of an election frame with this server's identity and summary added, if
    /// it has either.
    pub fn sign_payload(&self, payload: &[u8]) -> Option<Vec<u8>> {
        let own = Identity {
            summary: self.own_summary(),
            ..self.get()
        };
        (!own.is_empty()).then(|| own.append_to(payload))
    }

    /// Like [`Self::sign_payload`], for a whole frame.
    pub fn sign_frame(&self, frame: &[u8]) -> Option<Vec<u8>> {
        let payload = self.sign_payload(frame.get(4..).unwrap_or_default())?;
        let length = i32::try_from(payload.len()).ok()?;
        Some([&length.to_be_bytes()[..], &payload].concat())
    }

    /// Returns true if the payload of an election frame has this server's ensemble id.
    pub fn has_own_ensemble_id(&self, payload: &[u8]) -> bool {
        let own = self.get();
        Identity::split_from(payload).is_some_and(|(_, theirs)| {
            own.ensemble.is_some()
                && own.ensemble == theirs.ensemble
                && !own.conflicts_with(&theirs)
        })
    }

    /// Returns true, and logs it, if the payload of an election frame is from another ensemble.
    /// Records what the frame shows about its sender.
    pub fn rejects_frame(&self, payload: &[u8], sid: ServerId, peer: impl fmt::Display) -> bool {
        let (message, mut theirs) =
            Identity::split_from(payload).unwrap_or((payload, Identity::default()));
        let summary = self.read_summary(sid, theirs.summary.take(), message);

        let own = self.get();
        if !own.conflicts_with(&theirs) {
            (self.status).record_id_presence(sid, theirs.ensemble.is_some());
            (self.status.members()).record(sid, Contact::Responding(summary));
            return false;
        }

        // A notification starts with the sender's state, and 0 is LOOKING.
        let outcome = if message.starts_with(&[0; 4]) {
            format!("keeping server {sid} out")
        } else {
            format!("staying out of the ensemble of server {sid}")
        };
        let mismatch = own.describe_restore_mismatch(&theirs);
        let explanation = match &mismatch {
            Some(mismatch) => format!(", because {mismatch}"),
            None => ". Check the addresses and the volumes of both".to_owned(),
        };
        log::warn!(
            %peer,
            "{outcome}: it belongs to another ensemble ({theirs}) than this server \
             ({own}){explanation}. Run `zkd status` on the one that does not serve"
        );

        (self.status.members()).record(sid, Contact::OtherEnsemble(summary));
        self.status.record_other_ensemble(Some(sid), mismatch);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(ensemble: Option<&str>, stateful_set: Option<&str>) -> Identity {
        Identity {
            ensemble: ensemble.map(str::to_owned),
            stateful_set: stateful_set.map(str::to_owned),
            ..Identity::default()
        }
    }

    #[test]
    fn restore_name_of_any_length_fits_into_a_trailer() {
        let max = RESTORE_NAME_CHARS_MAX;
        for length in [max - 1, max, max + 1, 1 << 16] {
            let name = shorten_restore_name(&"é".repeat(length));
            assert_eq!(name, "é".repeat(length.min(max)));
            let mut own = identity(Some("a"), None);
            own.restore = Some(RestoreOrigin {
                ensemble: "a".to_owned(),
                name,
                zxid: 1,
            });
            assert_eq!(
                Identity::split_from(&own.append_to(b"vote")).unwrap().1,
                own
            );
        }
    }

    #[test]
    fn only_two_different_values_conflict() {
        let own = identity(Some("a"), Some("prod/zk"));
        assert!(own.conflicts_with(&identity(Some("b"), None)));
        assert!(own.conflicts_with(&identity(Some("a"), Some("staging/zk"))));
        assert!(!own.conflicts_with(&identity(None, Some("prod/zk"))));
        assert!(!own.conflicts_with(&Identity::default()));
    }

    #[test]
    fn a_rejection_names_the_restores_only_if_they_are_related() {
        let server = |id: &str, restored_id: &str, name: &str, zxid| {
            let mut own = SharedIdentity::default();
            own.status.facts().ensemble_id = Some(id.to_owned());
            let (ensemble, name) = (restored_id.to_owned(), name.to_owned());
            own.restore = Some(RestoreOrigin {
                ensemble,
                name,
                zxid,
            });
            own
        };
        for (other, expected) in [
            (
                server("b", "b", "y\n", 1),
                r#"names: "x" here, and "y\n" on"#,
            ),
            (server("b", "b", &"y".repeat(9000), 1), "different names"),
            (server("b", "b", "x", 2), "backups: up to zxid 0x1 here"),
            (server("b", "b", "y", 2), "another ensemble"),
            (server("c", "b", "y", 1), "another ensemble"),
        ] {
            let (own, vote) = (server("a", "a", "x", 1), other.sign_payload(b"").unwrap());
            assert!(own.rejects_frame(&vote, ServerId(2), ""));
            let report = own.status.report();
            let text = report.finding();
            assert!(text.contains(expected) && text.len() < 1000, "{text}");
            assert_ne!(
                text.contains("another ensemble"),
                report.is_restore_mismatch
            );
        }
    }

    #[test]
    fn a_trailer_round_trips_and_a_damaged_one_is_ignored() {
        let own = identity(Some("a1"), Some("prod/zk"));
        let bytes = own.append_to(b"vote");
        assert_eq!(Identity::split_from(&bytes), Some((&b"vote"[..], own)));
        for cut in 5..bytes.len() {
            assert_eq!(Identity::split_from(&bytes[cut..]), None);
            assert_eq!(Identity::split_from(&bytes[..cut]), None);
        }
        let invalid = identity(Some("not hex"), None).append_to(b"");
        assert_eq!(Identity::split_from(&invalid), None);
    }

    #[test]
    fn a_server_without_an_identity_sends_unchanged_frames() {
        assert_eq!(SharedIdentity::default().sign_frame(b"\0\0\0\x01x"), None);
    }
}
