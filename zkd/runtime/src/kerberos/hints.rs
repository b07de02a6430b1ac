//! Adds troubleshooting hints to GSSAPI error messages.
//!
//! The library's own wording is kept, so that operators can search for it.

/// Substrings of library errors, each with its hint.
const HINTS: [(&str, &str); 14] = [
    (
        "Clock skew",
        "the clocks of client, server and KDC have to agree within 5 minutes",
    ),
    (
        "not yet valid",
        "the clocks of client, server and KDC have to agree within 5 minutes",
    ),
    (
        "No such file",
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
        "not found in Kerberos database",
        "the KDC does not know this principal; check its name, and whether its host is an alias \
         (kerberos.canonicalizeHostNames)",
    ),
    (
        "Preauthentication failed",
        "the keytab's key differs from the KDC's; recreate the keytab (ktadd in kadmin)",
    ),
    (
        "Decrypt integrity check failed",
        "the keytab's key differs from the KDC's; recreate the keytab (ktadd in kadmin)",
    ),
    (
        "Password incorrect",
        "the keytab's key differs from the KDC's; recreate the keytab (ktadd in kadmin)",
    ),
    (
        "replay cache",
        "set KRB5RCACHEDIR to a directory that this server can write to",
    ),
];

/// Returns the library's error, with a hint if one matches.
pub(super) fn with_hint(error: &str) -> String {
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
    fn errors_gain_a_hint() {
        assert_eq!(
            with_hint("Clock skew too great"),
            "Clock skew too great; the clocks of client, server and KDC have to agree within 5 minutes"
        );
        assert_eq!(with_hint("A token was invalid"), "A token was invalid");
    }
}
