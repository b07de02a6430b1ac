//! Keeps passwords out of messages when a typo has moved them out of their own value.

use crate::error::{ConfigError, Problem, SourceLocation};
use crate::launch_inputs::{InputKind, LaunchInput};
use crate::properties::Property;
use crate::settings;
use crate::unknown_keys::{self, KeyDisposition};

/// Replaces text that may be part of a password.
const HIDDEN: &str = "(hidden)";

/// Returns the `arguments` of `java`, each cut off where a secret may start. Every argument passes
/// through this function before a message can quote it.
pub(crate) fn conceal_arguments(arguments: &[&str]) -> Vec<String> {
    let mut concealed = Vec::new();
    let mut may_continue_secret = false;
    for argument in arguments {
        // A space before or in a password turns the rest into arguments.
        if may_continue_secret && !is_recognizable_option(argument) {
            let sign = if argument.starts_with('-') { "-" } else { "" };
            concealed.push(format!("{sign}{HIDDEN}"));
            continue;
        }

        let start = secret_start(argument);
        may_continue_secret = start.is_some() || argument.ends_with(['=', ':']);
        concealed.push(match start.filter(|start| *start < argument.len()) {
            Some(start) => format!("{}{HIDDEN}", &argument[..start]),
            None => (*argument).to_owned(),
        });
    }
    concealed
}

/// Returns true if `argument` is too much like a JVM option to be the rest of a password.
fn is_recognizable_option(argument: &str) -> bool {
    let input = LaunchInput::new(
        InputKind::Argument,
        argument,
        SourceLocation::without_line(""),
    );
    let is_property =
        argument.starts_with("-D") && input.name().contains('.') && argument.contains('=');
    is_property || argument.starts_with("-XX:") || input.row().is_some()
}

/// Returns the offset from which `argument` may contain a secret.
fn secret_start(argument: &str) -> Option<usize> {
    let (name, value) = argument.split_once('=').unwrap_or((argument, ""));
    let value_start = argument.len() - value.len();
    let key = name.strip_prefix("-D");

    // Another separator than `=`, or none, makes the value a part of the name.
    if !key.is_some_and(|key| unknown_keys::is_known(unknown_keys::canonical_name(key))) {
        let is_longer_name =
            |end: &usize| name[*end..].starts_with(['.', '_']) && !value.is_empty();
        let after_word = secret_word_ends(name).find(|end| !is_longer_name(end));
        let after_key = key.map(|key| "-D".len() + name_length(key));
        let end = after_word.into_iter().chain(after_key).min();
        if let Some(end) = end.filter(|end| *end < name.len()) {
            return Some(end);
        }
    }
    if settings::is_secret(name) {
        return Some(value_start);
    }

    // After a lost space, the value contains the next flag.
    let after_words = secret_word_ends(value).filter(|end| value[*end..].starts_with(['=', ':']));
    let after_flags = value.match_indices("-D").filter_map(|(start, _)| {
        let end = start + name_length(&value[start..]);
        let name = &value[start..end];
        let has_separator = name.contains('.') && value[end..].starts_with(['=', ':']);
        // The name of a file, such as `zk-Dev.password.txt`, has fewer parts than a property.
        let is_property = |end: &usize| name[..*end].matches('.').count() > 1;
        let word_end = secret_word_ends(name).find(is_property);
        match word_end.map(|word_end| start + word_end) {
            Some(word_end) if word_end < end || !has_separator => Some(word_end),
            _ => has_separator.then_some(end + 1),
        }
    });
    let starts = after_words.map(|end| end + 1).chain(after_flags);
    starts.min().map(|start| value_start + start)
}

/// Returns the offset after each word in `text` that announces a secret.
fn secret_word_ends(text: &str) -> impl Iterator<Item = usize> {
    let text_length = text.len();
    let text = text.to_ascii_lowercase();
    let is_end = move |end: &usize| {
        let mut words = settings::SECRET_WORDS.iter();
        words.any(|word| text.as_bytes()[..*end].ends_with(word.as_bytes()))
    };
    (0..=text_length).filter(is_end)
}

/// Returns the length of the property name with which `text` starts.
fn name_length(text: &str) -> usize {
    let end = text.find(|c: char| !c.is_ascii_alphanumeric() && !"._-".contains(c));
    end.unwrap_or(text.len())
}

/// Conceals unknown keys that may contain part of a password, because warnings quote them.
///
/// # Errors
/// A value contains a whole password setting, after a lost line break or space.
pub(crate) fn conceal_password_fragments(properties: &mut [Property]) -> Result<(), ConfigError> {
    let mut follows_secret = false;
    for property in properties {
        let key = unknown_keys::canonical_name(&property.key);
        let is_secret = settings::is_secret(key);
        let markers = ["Store.password=", "superPassword=", "superDigest="];
        if !is_secret && markers.iter().any(|marker| property.value.contains(marker)) {
            let what = "the value contains a password setting; a line break or space is missing";
            return Err(ConfigError {
                problems: vec![Problem {
                    place: property.place.clone(),
                    key: Some(property.key.clone()),
                    value: None,
                    what: what.to_owned(),
                }],
            });
        }

        // A password on a line of its own, or one without a separator after its key.
        let is_suspect = follows_secret || is_secret && !key.ends_with("assword");
        if is_suspect && !property.is_jvm_flag && is_unknown_and_not_typo(property) {
            HIDDEN.clone_into(&mut property.key);
            HIDDEN.clone_into(&mut property.value);
        }
        follows_secret = is_secret;
    }
    Ok(())
}

/// Returns true if the key is neither known nor a likely misspelling of a known one.
fn is_unknown_and_not_typo(property: &Property) -> bool {
    let unknown_keys::KeyScope::Key(key) = unknown_keys::classify(property) else {
        return false;
    };
    let families = ["server.", "group.", "weight.", "authProvider.", "superUser"];
    let is_typo = !property.value.is_empty() && unknown_keys::most_similar_known_key(key).is_some();
    settings::find(key).is_none()
        && unknown_keys::disposition(key, &property.value) == KeyDisposition::Unknown
        && !families.iter().any(|family| key.starts_with(family))
        && key != "version"
        && !is_typo
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ClientSettings, Config, ServerLaunch, ShellVariables, compare_flags, env};

    /// Returns everything that `serve` and `check` print about `flags`, also as those of Apache.
    fn output_for(flags: &str) -> String {
        let text = "dataDir=/d\nclientPort=1\n";
        let mut own = Config::parse_with_extra(text, "zoo.cfg", Vec::new()).unwrap();
        let arguments = Vec::from_iter(flags.split(' ').map(str::to_owned));
        let mut output = format!("{:?}", compare_flags(&arguments, text, &own, ""));

        for name in ["JVMFLAGS", "KAFKA_OPTS"] {
            let mut shell = ShellVariables::default();
            shell.values.insert(name.to_owned(), flags.to_owned());
            match ServerLaunch::new(&shell, &shell, &[]) {
                Ok(launch) => launch.add_to(&mut own, &Default::default(), ""),
                Err(error) => output += &error.to_string(),
            }
        }
        output += &format!("{:?}", own.warnings);

        let flags = env::split_flags("JVMFLAGS", flags);
        output
            + &match Config::parse_with_extra(text, "zoo.cfg", flags) {
                Ok(it) => format!(
                    "{:?}{}",
                    it.warnings,
                    it.config.annotated_effective_text(&it.lines)
                ),
                Err(error) => error.to_string(),
            }
    }

    #[test]
    fn no_message_quotes_the_password_of_a_malformed_flag() {
        let earlier = [
            "",
            "-Xmx1g",
            "-XX:+UseG1GC",
            "-Djute.maxbuffer=4096",
            "-Dzookeeper.log.dir=/l",
            "-Dzookeeper.superUser=ann",
            "-Djava.security.manager=a",
        ];
        let keys = [
            "zookeeper.ssl.keyStore.password",
            "zookeeper.DigestAuthenticationProvider.superDigest",
            "javax.net.ssl.keyStorePassword",
            "ssl.trustStore.PASSWORD",
        ];
        for (earlier, key) in earlier.iter().flat_map(|flag| keys.map(|key| (flag, key))) {
            for separator in ["=", "==", ":", " ", "= ", " = ", ": ", "-", "=a ", "=a b "] {
                for password in ["Zq9", "-Zq9", "-DZq9", "-Zq9=Zq9", "Zq9 -Zq9 -XZq9"] {
                    let flags = format!("{earlier}-D{key}{separator}{password}");
                    let output = output_for(&flags);
                    assert!(!output.contains("Zq"), "{flags}: {output}");
                }
            }
        }
        for flags in [
            "-Dapp.pw:Zq9",
            "-Dapp.pw= -Zq9",
            "-Djute.maxbuffer=1-Dapp.pw=Zq9",
        ] {
            assert!(!output_for(flags).contains("Zq"), "{flags}");
        }
    }

    #[test]
    fn no_error_of_a_client_quotes_a_password() {
        for key in [
            "pasword=",
            "pass=",
            "password:",
            "type=JKS-Dzookeeper.ssl.keyStore.password=",
        ] {
            let flags = format!("-Dzookeeper.ssl.keyStore.{key}Zq9");
            let settings = ClientSettings::read(&|_| Some(flags.clone()), None);
            let output = settings.err().map(|error| error.to_string());
            assert!(!output.unwrap_or_default().contains("Zq"), "{flags}");
        }
    }

    #[test]
    fn arguments_without_a_secret_stay_intact() {
        let arguments = [
            "-Dzookeeper.ssl.keyStore.passwordPath=/etc/passwords/zk-Dev.password.txt",
            "-Dzookeeper.superUser.a@b=ann",
            "-Dzookeeper.ssl.keyStore.password=",
            "-Dzookeeper.snapCont=9",
            "-javaagent:/a.jar=7071:/a.yaml",
            "-frobnicate",
        ];
        assert_eq!(conceal_arguments(&arguments), arguments);
    }

    #[test]
    fn no_message_quotes_a_misplaced_password() {
        for lines in [
            "ssl.keyStore.password=\nZq9",
            "ssl.keyStore.password=ab\nZq9=Zq9",
            "ssl.keyStore.passwordZq9",
            "ssl.keyStore.password\"Zq9\"",
            "ssl.keyStore.pasword=Zq9",
            "ssl.keystore.PASSWORD=Zq9",
            "ssl.keyStore.pwd=Zq9",
            "zookeeper.ssl.keyStore.passwordZq9",
            "ldap.bindSecret=Zq9\nldap.bindSecret=Zq8",
            "metricsProvider.token=Zq9",
            "ssl.keyStore.password=a\\uZq9",
            "ssl.keyStore.password=Zq9\nssl.keyStore.password=Zq9 # new",
            "ssl.keyStore.type=JKS\\\nssl.keyStore.password=Zq9",
            "metricsProvider.ssl.keyStore.password=Zq9",
            "DigestAuthenticationProvider.superDigest=Zq9",
        ] {
            let text = format!("dataDir=/d\n{lines}\n");
            let output = match Config::parse_with_extra(&text, "zoo.cfg", Vec::new()) {
                Ok(it) => format!(
                    "{:?}{}",
                    it.warnings,
                    it.config.annotated_effective_text(&it.lines)
                ),
                Err(error) => error.to_string(),
            };
            assert!(!output.contains("Zq"), "{lines}: {output}");
        }
    }
}
