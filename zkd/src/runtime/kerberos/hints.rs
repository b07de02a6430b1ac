//! Adds troubleshooting hints to GSSAPI error messages.
//!
//! The library's own wording is kept, so that operators can search for it.

/// Substrings of library errors, each with its hint.
const HINTS: [(&str, &str); 11] = [
    (
        "Clock skew",
        "the clocks of client, server and KDC have to agree within 5 minutes",
    ),
    (
        "not yet valid",
        "the clocks of client, server and KDC have to agree within 5 minutes",
    ),
    (
        "Key table file",
        "check that keyTab in the JAAS file names the right file, and that the server's user can \
         read it",
    ),
    (
        "No key table entry",
        "put the key of this principal into the keytab (ktadd in kadmin)",
    ),
    (
        "in keytab",
        "put the newest key of this principal into the keytab (ktadd in kadmin)",
    ),
    (
        "Cannot decrypt ticket",
        "the keytab's key differs from the KDC's; recreate the keytab (ktadd in kadmin)",
    ),
    (
        "Permission denied",
        "let the user who runs this server read the keytab",
    ),
    (
        "Wrong principal in request",
        "the peer's ticket is for a different service than principal in the JAAS file",
    ),
    (
        "Cannot contact any KDC",
        "check that the KDC is running and that krb5.conf names it",
    ),
    (
        "Server not found in Kerberos database",
        "the KDC does not know the other server by this name: see quorum.auth.kerberos.servicePrincipal",
    ),
    (
        "replay cache",
        "set KRB5RCACHEDIR to a directory that this server can write to",
    ),
];

/// Generic prefixes of library errors, which carry no information.
const GENERIC_PREFIXES: [&str; 2] = ["Unspecified GSS failure", "No credentials were supplied"];

/// Returns the library's error without its generic prefix, and with a hint if one matches.
pub(super) fn with_hint(error: &str) -> String {
    let is_vague = GENERIC_PREFIXES
        .iter()
        .any(|phrase| error.starts_with(phrase));
    let minor = error.split_once(" (").filter(|_| is_vague);
    let error = minor.map_or(error, |(_, rest)| rest.strip_suffix(')').unwrap_or(rest));
    let found = HINTS.iter().find(|(part, _)| error.contains(part));
    found.map_or_else(
        || error.to_owned(),
        |(_, advice)| format!("{error}; {advice}"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_lose_generic_prefix_and_gain_a_hint() {
        let error = "Unspecified GSS failure.  Minor code may provide more information (Clock skew too great)";
        assert_eq!(
            with_hint(error),
            "Clock skew too great; the clocks of client, server and KDC have to agree within 5 minutes"
        );
        assert_eq!(with_hint("A token was invalid"), "A token was invalid");
        let error = "No credentials were supplied, or the credentials were unavailable or inaccessible (x (y))";
        assert_eq!(with_hint(error), "x (y)");
    }
}
