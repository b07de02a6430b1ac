//! Certification paths in which a certificate has the same subject as its issuer.
//!
//! Java accepts them. OpenSSL takes such a certificate for self-signed unless key identifiers tell
//! the two apart, and then builds no path. This module builds only the simple paths: it gives up on
//! any constraint that it would have to evaluate, other than the path length.

use x509_parser::oid_registry as oids;
use x509_parser::prelude::X509Version;

use super::certificate::Certificate;

/// Returns the path from the leaf to `anchor`, if `presented` lists it in order and it contains a
/// certificate with its issuer's subject. Verifies each signature and each issuer's right to sign.
pub(super) fn build_path<'a>(
    presented: &'a [Certificate],
    anchor: &'a Certificate,
) -> Option<Vec<&'a Certificate>> {
    let last = presented.iter().position(|it| it.is_signed_by(anchor))?;
    let path: Vec<_> = presented[..=last].iter().chain([anchor]).collect();
    let is_self_issued = |it: &Certificate| it.issuer_is_subject_of(it);
    // Self-issued CAs do not count for the path length (RFC 5280, section 6.1.4).
    let mut cas_below = 0;
    for (index, (subject, issuer)) in path.iter().zip(&path[1..]).enumerate() {
        cas_below += u32::from(index > 0 && !is_self_issued(subject));
        let fields = issuer.fields();
        let constraints = fields.basic_constraints().ok()?;
        let length_max = constraints.and_then(|it| it.value.path_len_constraint);
        let may_sign = issuer.is_ca()
            && (index == last || fields.version() == X509Version::V3)
            && length_max.is_none_or(|max| cas_below <= max);
        if !may_sign || !subject.is_signed_by(issuer) {
            return None;
        }
    }
    let is_needed = path[..=last].iter().any(|it| is_self_issued(it));
    (is_needed && !path.iter().any(|it| has_constraints(it))).then_some(path)
}

fn has_constraints(certificate: &Certificate) -> bool {
    let constraints = [
        oids::OID_X509_EXT_NAME_CONSTRAINTS,
        oids::OID_X509_EXT_POLICY_CONSTRAINTS,
    ];
    let fields = certificate.fields();
    (fields.extensions().iter()).any(|extension| constraints.contains(&extension.oid))
}
