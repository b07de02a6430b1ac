//! The ACLs of the `tree` operations, and the user to which they grant everything.
//!
//! Every ACL grants READ and ADMIN to the world, so that every client can observe every znode. One
//! entry carries a tag in an address that no client has.

use std::net::Ipv4Addr;
use std::sync::LazyLock;

use zkd_proto::prng::Prng;
use zkd_proto::record::data::{Acl, Id, perms};
use zkd_proto::record::proto::AuthPacket;
use zkd_state::auth::digest_id;
use zklab_check::history::AclSummary;

/// `user:password` of the user. It protects nothing, because the world may replace every ACL.
const CREDENTIALS: &str = "zklab-tree:workload";
/// The reserved address range 240.0.0.0/8, whose last 24 bits are the tag.
const TAG_NETWORK: u32 = 240 << 24;
const TAG_MAX: u32 = (1 << 24) - 1;
/// The world lacks each other permission in one ACL of this many.
const DENIAL_ODDS: u64 = 6;

static USER_ID: LazyLock<Id> = LazyLock::new(|| Id::new("digest", &digest_id(CREDENTIALS)));

/// Returns the request that makes a connection the user's.
pub(super) fn login() -> AuthPacket {
    AuthPacket {
        kind: 0,
        scheme: Some("digest".to_owned()),
        auth: Some(CREDENTIALS.into()),
    }
}

/// Draws an ACL. Half of the tags are 1, so that znodes also share entries of the servers' ACL table.
pub(super) fn random(prng: &mut Prng, has_user: bool) -> AclSummary {
    let mut world = perms::ALL;
    for permission in [perms::WRITE, perms::CREATE, perms::DELETE] {
        if has_user && prng.one_in(DENIAL_ODDS) {
            world &= !permission;
        }
    }

    let tag = if prng.one_in(2) {
        1
    } else {
        prng.between(2, TAG_MAX.into())
    };
    AclSummary {
        world,
        tag: u32::try_from(tag).expect("a tag has 24 bits"),
    }
}

/// Returns the entries of an ACL.
pub(super) fn entries(acl: AclSummary) -> Vec<Acl> {
    let address = Ipv4Addr::from_bits(TAG_NETWORK | acl.tag);
    let mut entries = vec![
        Acl::world(acl.world),
        Acl {
            perms: perms::READ,
            id: Id::new("ip", &address.to_string()),
        },
    ];
    if acl.world != perms::ALL {
        entries.push(Acl {
            perms: perms::ALL,
            id: USER_ID.clone(),
        });
    }
    entries
}

/// Returns the summary of a received ACL, whose tag is 0 unless the workload can have written it.
pub(super) fn summarize(received: &[Acl]) -> AclSummary {
    let world = received
        .iter()
        .find(|entry| **entry == Acl::world(entry.perms));
    let address = received
        .iter()
        .find_map(|entry| entry.id.id.as_ref()?.parse::<Ipv4Addr>().ok());
    let summary = AclSummary {
        world: world.map_or(0, |entry| entry.perms),
        tag: address.map_or(0, |address| address.to_bits() & TAG_MAX),
    };

    if entries(summary) == received {
        summary
    } else {
        AclSummary { tag: 0, ..summary }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_changes_with_every_entry() {
        let mut prng = Prng::new(1);
        for _ in 0..200 {
            let acl = random(&mut prng, true);
            assert_eq!(summarize(&entries(acl)), acl);

            for index in 0..entries(acl).len() {
                let mut changed = entries(acl);
                changed[index].perms ^= perms::WRITE;
                assert_ne!(summarize(&changed), acl);
                changed.remove(index);
                assert_ne!(summarize(&changed), acl);
            }
        }
    }
}
