//! Keeps passwords out of reports and printed commands.
//!
//! CI jobs publish both, so every text that repeats a setting or a lab option passes through here.

use std::ffi::OsString;

/// Replaces the value of a secret.
pub const HIDDEN: &str = "…";

/// Parts of a key, in lower case, that show that its value is a secret.
const SECRET_WORDS: [&str; 5] = ["password", "passwd", "passphrase", "secret", "superdigest"];

/// Further words that show this at the end of a name, as in `API_TOKEN`. Elsewhere they are common
/// in the names of harmless settings.
const SECRET_ENDINGS: [&str; 7] = [
    "token",
    "key",
    "pass",
    "pw",
    "credential",
    "credentials",
    "auth",
];

/// The options whose whole value is a secret.
const SECRET_OPTIONS: [&str; 1] = ["--auth"];

/// Returns true if the value of a setting, a property or a variable is a secret.
#[must_use]
pub fn is_secret(key: &str) -> bool {
    let key = key.to_lowercase();
    let last_word = key
        .trim_end()
        .rsplit(['_', '.', '=', ' '])
        .next()
        .unwrap_or_default();
    let has_word = SECRET_WORDS.iter().any(|word| key.contains(word));
    has_word && !key.ends_with("passwordpath") || SECRET_ENDINGS.contains(&last_word)
}

/// Returns a `KEY=VALUE` entry, or a list of JVM flags, without the values of its secrets.
#[must_use]
pub fn conceal(text: &str) -> String {
    let mut shown = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('=') {
        shown.extend([before, "="]);
        rest = after;

        let key = before.rsplit(char::is_whitespace).next().unwrap_or(before);
        if is_secret(key) || is_secret(before.trim_end()) && !before.trim().contains(' ') {
            // Only a flag ends at a blank. The value of a setting can contain blanks.
            let end = after.find(char::is_whitespace);
            let end = end.filter(|_| key.starts_with("-D"));
            shown.push_str(HIDDEN);
            rest = &after[end.unwrap_or(after.len())..];
        }
    }
    shown + rest
}

/// Returns the action of a step or a command without the values of the secrets that it sets.
#[must_use]
pub fn conceal_action(action: &str) -> String {
    Vec::from_iter(action.split(' ').map(conceal)).join(" ")
}

/// Returns zklab's own arguments without the values of their secrets.
#[must_use]
pub fn conceal_arguments(arguments: &[OsString]) -> Vec<OsString> {
    let mut shown = Vec::new();
    let mut is_secret_value = false;
    for argument in arguments {
        let text = argument.to_string_lossy();
        let concealed = match text.split_once('=') {
            _ if is_secret_value => HIDDEN.to_owned(),
            Some((option, _)) if SECRET_OPTIONS.contains(&option) => format!("{option}={HIDDEN}"),
            _ => conceal(&text),
        };
        is_secret_value = SECRET_OPTIONS.contains(&&*text);

        // An argument that is not UTF-8 keeps its bytes.
        shown.push(if concealed == text {
            argument.clone()
        } else {
            concealed.into()
        });
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_values_of_secrets_are_hidden() {
        for (text, shown) in [
            ("ssl.keyStore.password=a b=c", "ssl.keyStore.password=…"),
            ("ssl.keyStore.password = a", "ssl.keyStore.password =…"),
            ("--set=x.superDigest=u:a=", "--set=x.superDigest=…"),
            ("-Da=1 -Db.password=x -Dc=2", "-Da=1 -Db.password=… -Dc=2"),
            ("FLAGS=-Db.password=x -Xmx1g", "FLAGS=-Db.password=… -Xmx1g"),
            (
                "ssl.keyStore.passwordPath=/a",
                "ssl.keyStore.passwordPath=/a",
            ),
            ("API_TOKEN=a", "API_TOKEN=…"),
            ("ssl.clientAuth=need", "ssl.clientAuth=need"),
            (
                "connection_throttle_tokens=1",
                "connection_throttle_tokens=1",
            ),
            ("a=/secret/b -Dc=1", "a=/secret/b -Dc=1"),
        ] {
            assert_eq!(conceal(text), shown);
        }
    }

    #[test]
    fn credentials_are_hidden_in_both_spellings() {
        let arguments = ["--auth", "digest:u:p", "--auth=digest:u:p", "-n3"].map(OsString::from);
        assert_eq!(
            conceal_arguments(&arguments),
            ["--auth", "…", "--auth=…", "-n3"]
        );
    }
}
