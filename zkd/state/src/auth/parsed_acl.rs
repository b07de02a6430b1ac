//! An ACL with an index of its entries, so that a check does not visit each of them.

use std::ops::Deref;
use std::sync::Arc;

use zkd_config::Scheme;
use zkd_proto::record::data::{Acl, Id};

use super::AuthConfig;
use super::ip::{RangePermissions, sort_and_merge};
use super::sasl::SUPERUSER_NAME;

/// Approximate bytes of memory that an ACL takes besides its entries.
const ACL_OVERHEAD_BYTES: usize = 256;
/// Approximate bytes of memory that an entry takes besides its text: the record, two allocations
/// and its place in the index.
const ENTRY_OVERHEAD_BYTES: usize = 128;

/// ACL whose entries are parsed and indexed for permission checks. It dereferences to its entries.
///
/// An empty ACL grants nothing. Apache treats it as open, but never stores one: it stores a missing
/// ACL as the open ACL. In zkd, an empty ACL stands for one that a fuzzy snapshot did not contain.
#[derive(Debug)]
pub struct ParsedAcl {
    entries: Arc<[Acl]>,
    /// The permissions of `world:anyone`.
    world_perms: i32,
    /// The permissions of all `sasl` entries together, which the SASL user `super` has.
    sasl_perms: i32,
    /// For each id that is matched literally, the index of one of its entries and all its
    /// permissions. Sorted by the id, because a hash table would double the size of a short ACL.
    names: Box<[(usize, i32)]>,
    ranges: RangePermissions,
}

impl ParsedAcl {
    /// Parses `entries`. An entry with an unknown scheme or an invalid id grants nothing.
    pub fn new(entries: impl Into<Arc<[Acl]>>) -> Self {
        let entries: Arc<[Acl]> = entries.into();
        let mut world_perms = 0;
        let mut sasl_perms = 0;
        let mut names = Vec::new();
        let mut ranges = Vec::new();
        for (index, entry) in entries.iter().enumerate() {
            match scheme_and_name(&entry.id) {
                Some(("world", "anyone")) => world_perms |= entry.perms,
                Some(("ip", range)) => ranges.push((range, entry.perms)),
                Some(("digest" | "x509", _)) => names.push((index, entry.perms)),
                Some(("sasl", _)) => {
                    sasl_perms |= entry.perms;
                    names.push((index, entry.perms));
                }
                _ => {}
            }
        }

        sort_and_merge(&mut names, |index| scheme_and_name(&entries[*index].id));
        let ranges = RangePermissions::new(ranges.into_iter());
        Self {
            entries,
            world_perms,
            sasl_perms,
            names: names.as_slice().into(),
            ranges,
        }
    }

    /// Returns the entries, for use as a key.
    pub(crate) fn shared_entries(&self) -> &Arc<[Acl]> {
        &self.entries
    }

    /// Returns the approximate bytes of memory that the ACL takes in addition to its encoded size.
    pub(crate) fn overhead_bytes(&self) -> u64 {
        (ACL_OVERHEAD_BYTES + ENTRY_OVERHEAD_BYTES * self.entries.len()) as u64
    }

    /// Returns true if every client has any bit of `perm`.
    #[inline]
    pub(crate) fn is_open_for(&self, perm: i32) -> bool {
        self.world_perms & perm != 0
    }

    /// Returns the permissions that the entries give to `id` beyond those of `world:anyone`. The
    /// `super` identity has all.
    pub(super) fn perms_of(&self, id: &Id, config: &AuthConfig) -> i32 {
        match scheme_and_name(id) {
            Some(("ip", address)) => self.ranges.perms_of(address),
            Some(("digest", name)) if config.schemes.has(Scheme::Digest) => {
                self.perms_of_name("digest", name)
            }
            Some(("x509", name)) => self.perms_of_name("x509", name),
            Some(("sasl", SUPERUSER_NAME)) if config.schemes.has(Scheme::Sasl) => self.sasl_perms,
            Some(("sasl", name)) if config.schemes.has(Scheme::Sasl) => {
                let any_user = config.sasl.any_user.as_deref();
                let of_any_user = any_user.map_or(0, |name| self.perms_of_name("sasl", name));
                self.perms_of_name("sasl", name) | of_any_user
            }
            _ if id.scheme.as_deref() == Some("super") => !0,
            _ => 0,
        }
    }

    fn perms_of_name(&self, scheme: &str, name: &str) -> i32 {
        let id_of = |(index, _): &(usize, i32)| scheme_and_name(&self.entries[*index].id);
        let found = self
            .names
            .binary_search_by_key(&Some((scheme, name)), id_of);
        found.map_or(0, |at| self.names[at].1)
    }
}

impl Deref for ParsedAcl {
    type Target = [Acl];

    fn deref(&self) -> &[Acl] {
        &self.entries
    }
}

fn scheme_and_name(id: &Id) -> Option<(&str, &str)> {
    id.scheme.as_deref().zip(id.id.as_deref())
}
