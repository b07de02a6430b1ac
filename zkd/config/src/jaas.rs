//! Parser for JAAS files, in which Java programs keep users, passwords and Kerberos settings.
//!
//! Invariants: a file that Java accepts has the same meaning here. An error names the line and what
//! was expected, and quotes nothing from the file: after a misplaced quote, any token may be part
//! of a password. Counterpart: `sun.security.provider.ConfigFile`.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::path::PathBuf;
use std::str::Chars;

use crate::Secret;
use crate::error::{ConfigError, Problem, SourceLocation};

/// Prefix of the options that define users, as in `user_NAME="password"`.
const USER_PREFIX: &str = "user_";
/// Java's own login module for Kerberos.
pub(crate) const KERBEROS_MODULE: &str = "com.sun.security.auth.module.Krb5LoginModule";
/// JAAS control flags of a login module. zkd treats them all alike.
const CONTROL_FLAGS: [&str; 4] = ["required", "requisite", "sufficient", "optional"];

/// A parsed JAAS file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Jaas {
    /// The file name, for messages.
    pub file: String,
    /// The login modules of each section, by section name.
    pub sections: BTreeMap<String, Vec<LoginModule>>,
}

/// A login module entry in a JAAS section.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoginModule {
    /// The module's Java class name.
    pub class: String,
    /// The module's options. Of two options with the same name, the later one applies.
    pub options: BTreeMap<String, Secret>,
}

/// Kerberos settings of a JAAS section.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KerberosLogin {
    /// The principal, `name/host@REALM`, with an optional realm. It may be omitted with a ticket
    /// cache.
    pub principal: Option<String>,
    /// Source of the credentials.
    pub source: KerberosSource,
    /// The ticket cache of a section that also has a keytab. A client tries it first.
    pub preferred_cache: Option<KerberosSource>,
}

/// Source of Kerberos credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KerberosSource {
    /// A keytab file, or the system's default keytab for `None`.
    KeyTab(Option<PathBuf>),
    /// A ticket cache file, or the user's default cache for `None`. An external process must renew
    /// the tickets.
    TicketCache(Option<PathBuf>),
    /// Neither `useKeyTab` nor `useTicketCache` is set.
    Nowhere,
}

impl LoginModule {
    fn option(&self, key: &str) -> Option<&str> {
        self.options.get(key).map(|value| value.0.as_str())
    }

    fn kerberos(&self) -> KerberosLogin {
        let is_on = |key| {
            self.option(key)
                .is_some_and(|on| on.eq_ignore_ascii_case("true"))
        };
        let file = |key| {
            let name = self.option(key)?;
            let typed = name.split_once(':');
            let typed = typed.filter(|(kind, _)| kind.eq_ignore_ascii_case("file"));
            Some(PathBuf::from(typed.map_or(name, |(_, path)| path)))
        };
        let cache =
            is_on("useTicketCache").then(|| KerberosSource::TicketCache(file("ticketCache")));
        let (source, preferred_cache) = if is_on("useKeyTab") {
            (KerberosSource::KeyTab(file("keyTab")), cache)
        } else {
            (cache.unwrap_or(KerberosSource::Nowhere), None)
        };
        KerberosLogin {
            principal: self.option("principal").map(str::to_owned),
            source,
            preferred_cache,
        }
    }
}

impl Jaas {
    /// Parses the text of a JAAS file. `file` is used only in messages.
    ///
    /// # Errors
    /// Reports the first syntax error.
    pub fn parse(text: &str, file: &str) -> Result<Self, ConfigError> {
        Self::read(Parser::new(text, &BTreeMap::new(), None), file)
    }

    /// Like [`Jaas::parse`], and replaces `${name}` with the value in `properties`. An undefined
    /// property is an error only in the sections in `used`: others may be for a real JVM.
    pub fn parse_expanded(
        text: &str,
        file: &str,
        properties: &BTreeMap<String, String>,
        used: &[&str],
    ) -> Result<Self, ConfigError> {
        Self::read(Parser::new(text, properties, Some(used)), file)
    }

    fn read(mut reader: Parser<'_>, file: &str) -> Result<Self, ConfigError> {
        let sections = reader.parse_sections().map_err(|error| ConfigError {
            problems: vec![Problem {
                place: SourceLocation {
                    name: file.to_owned(),
                    line: Some(error.line),
                },
                key: None,
                value: None,
                what: error.message,
            }],
        })?;
        Ok(Self {
            file: file.to_owned(),
            sections,
        })
    }

    /// Returns the `username` and `password` options of `section`.
    #[must_use]
    pub fn username_and_password(&self, section: &str) -> Option<(String, Secret)> {
        let mut modules = self.sections.get(section).into_iter().flatten();
        modules.find_map(|module| {
            let name = module.options.get("username")?;
            let password = module.options.get("password")?;
            Some((name.0.clone(), password.clone()))
        })
    }

    /// Returns the Kerberos settings of `section`, if it uses `Krb5LoginModule`.
    #[must_use]
    pub fn kerberos(&self, section: &str) -> Option<KerberosLogin> {
        let mut modules = self.sections.get(section).into_iter().flatten();
        let module = modules.find(|module| module.class == KERBEROS_MODULE);
        module.map(LoginModule::kerberos)
    }

    /// Returns the users and passwords (`user_NAME="password"`) of all modules in `section`.
    #[must_use]
    pub fn users(&self, section: &str) -> BTreeMap<String, Secret> {
        let modules = self.sections.get(section).into_iter().flatten();
        let options = modules.flat_map(|module| &module.options);
        let users = options.filter_map(|(key, password)| {
            let name = key.strip_prefix(USER_PREFIX)?;
            Some((name.to_owned(), password.clone()))
        });
        users.collect()
    }
}

/// A syntax error with its line number.
struct SyntaxError {
    line: usize,
    message: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Token {
    /// A name or value, quoted or not.
    Word(String),
    /// `{`, `}`, `=` or `;`.
    Punct(char),
    End,
}

struct Parser<'a> {
    chars: Peekable<Chars<'a>>,
    properties: &'a BTreeMap<String, String>,
    /// The sections in which every property must be defined; `None` means all.
    used: Option<&'a [&'a str]>,
    /// Line of the next character.
    line: usize,
    /// Line on which the last consumed token ended.
    previous_line: usize,
    /// Line on which the `next` token starts.
    token_line: usize,
    next: Option<Token>,
    /// The last token was `=`, so a `/` is an unquoted path and not meant as a comment.
    is_before_value: bool,
}

impl<'a> Parser<'a> {
    fn new(
        text: &'a str,
        properties: &'a BTreeMap<String, String>,
        used: Option<&'a [&'a str]>,
    ) -> Self {
        Self {
            properties,
            used,
            chars: text.chars().peekable(),
            line: 1,
            previous_line: 1,
            token_line: 1,
            next: None,
            is_before_value: false,
        }
    }

    fn parse_sections(&mut self) -> Result<BTreeMap<String, Vec<LoginModule>>, SyntaxError> {
        let mut sections = BTreeMap::new();
        while *self.peek()? != Token::End {
            let line = self.token_line;
            let name = self.expect_word("the name of a section, such as Server")?;
            self.expect_punct('{', "after the name of a section")?;
            let is_used = self.used.is_none_or(|used| used.contains(&name.as_str()));
            let mut modules = Vec::new();
            while *self.peek()? != Token::Punct('}') {
                modules.push(self.parse_login_module(is_used)?);
            }
            self.expect_punct('}', "at the end of a section")?;
            self.expect_punct(';', "after the } of a section")?;
            if sections.insert(name, modules).is_some() {
                let what = "duplicate section: expected one section of each name".to_owned();
                return Err(SyntaxError {
                    line,
                    message: what,
                });
            }
        }
        Ok(sections)
    }

    fn parse_login_module(&mut self, is_used: bool) -> Result<LoginModule, SyntaxError> {
        let class = self.expect_word("the class of a login module, or }")?;
        let flags = CONTROL_FLAGS.join(", ");
        let flag = self.expect_word(&format!("one of {flags}"))?;
        if !CONTROL_FLAGS.contains(&flag.to_ascii_lowercase().as_str()) {
            let what = format!("expected one of {flags} after the class of a login module");
            let line = self.previous_line;
            return Err(SyntaxError {
                line,
                message: what,
            });
        }

        let mut options = BTreeMap::new();
        while *self.peek()? != Token::Punct(';') {
            let key = self.expect_word("an option of a login module, or ; after the last one")?;
            self.expect_punct('=', "after the name of an option")?;
            let line = self.token_line;
            let value = self.expect_word("the value of an option, in double quotes")?;
            match expand_properties(&value, self.properties) {
                Some(value) => {
                    options.insert(key, Secret(value));
                }
                None if is_used => {
                    let what = "a value refers to a ${property} that is undefined or empty; define \
                                it with -Dname=value in the JVM flags, or write the value itself";
                    let what = what.to_owned();
                    return Err(SyntaxError {
                        line,
                        message: what,
                    });
                }
                None => {}
            }
        }

        self.expect_punct(';', "after the last option")?;
        Ok(LoginModule { class, options })
    }

    fn expect_word(&mut self, expected: &str) -> Result<String, SyntaxError> {
        let previous_line = self.previous_line;
        match self.take()? {
            Token::Word(word) => Ok(word),
            other => Err(self.unexpected_token_error(previous_line, expected, &other)),
        }
    }

    fn expect_punct(&mut self, expected: char, context: &str) -> Result<(), SyntaxError> {
        let previous_line = self.previous_line;
        match self.take()? {
            Token::Punct(found) if found == expected => Ok(()),
            other => Err(self.unexpected_token_error(
                previous_line,
                &format!("{expected} {context}"),
                &other,
            )),
        }
    }

    /// Builds the error for an unexpected token. At `}` or the end of the file, it points to the
    /// previous token's line, where something is missing.
    fn unexpected_token_error(
        &self,
        previous_line: usize,
        expected: &str,
        found: &Token,
    ) -> SyntaxError {
        let line = match found {
            Token::Punct('}') | Token::End => previous_line,
            _ => self.token_line,
        };
        let what = match found {
            Token::End => format!("expected {expected}, found the end of the file"),
            _ => format!("expected {expected}"),
        };
        SyntaxError {
            line,
            message: what,
        }
    }

    fn peek(&mut self) -> Result<&Token, SyntaxError> {
        if self.next.is_none() {
            self.skip_whitespace()?;
            self.token_line = self.line;
            self.next = Some(self.scan_token()?);
        }
        Ok(self.next.as_ref().unwrap_or(&Token::End))
    }

    fn take(&mut self) -> Result<Token, SyntaxError> {
        self.peek()?;
        self.previous_line = self.line;
        self.is_before_value = self.next == Some(Token::Punct('='));
        Ok(self.next.take().unwrap_or(Token::End))
    }

    fn advance(&mut self) -> Option<char> {
        let c = self.chars.next()?;
        if c == '\n' {
            self.line += 1;
        }
        Some(c)
    }

    fn skip_whitespace(&mut self) -> Result<(), SyntaxError> {
        while let Some(c) = self.chars.peek().copied() {
            if c <= ' ' {
                self.advance();
            } else if c == '/' {
                self.skip_comment()?;
            } else {
                break;
            }
        }
        Ok(())
    }

    /// Skips a comment. As in Java, a single `/` starts one that ends with its line, and `/*` may
    /// run to the end of the file.
    fn skip_comment(&mut self) -> Result<(), SyntaxError> {
        self.advance();
        if self.chars.next_if_eq(&'*').is_some() {
            let mut last = ' ';
            while let Some(c) = self.advance().filter(|c| (last, *c) != ('*', '/')) {
                last = c;
            }
            return Ok(());
        }
        if self.is_before_value && self.chars.peek() != Some(&'/') {
            let what = "a / begins a comment; put a value that contains one in double quotes";
            let (line, what) = (self.line, what.to_owned());
            return Err(SyntaxError {
                line,
                message: what,
            });
        }
        while self.chars.next_if(|c| !matches!(c, '\n' | '\r')).is_some() {}
        Ok(())
    }

    fn scan_token(&mut self) -> Result<Token, SyntaxError> {
        let line = self.line;
        let Some(c) = self.chars.peek().copied() else {
            return Ok(Token::End);
        };

        if is_word_char(c) {
            let mut word = String::new();
            while let Some(c) = self.chars.next_if(|c| is_word_char(*c)) {
                word.push(c);
            }
            return Ok(Token::Word(word));
        }

        self.advance();
        match c {
            '{' | '}' | '=' | ';' => Ok(Token::Punct(c)),
            '"' => self.scan_quoted_string(line),
            '#' => Err(SyntaxError {
                line,
                message: "a comment begins with // in a JAAS file, not with #".to_owned(),
            }),
            '\'' | '\u{201c}' | '\u{201d}' => Err(SyntaxError {
                line,
                message: "expected double quotes (\") around a value".to_owned(),
            }),
            _ => Err(SyntaxError {
                line,
                message: "unexpected character: put a value with punctuation in double quotes"
                    .to_owned(),
            }),
        }
    }

    /// Reads the rest of a quoted string. It must end on the same line, and supports Java's
    /// backslash escapes.
    fn scan_quoted_string(&mut self, line: usize) -> Result<Token, SyntaxError> {
        let mut word = String::new();
        loop {
            let c = match self.chars.next_if(|c| !matches!(c, '\n' | '\r')) {
                Some('"') => return Ok(Token::Word(word)),
                Some('\\') => self.chars.next_if(|c| !matches!(c, '\n' | '\r')),
                Some(c) => {
                    word.push(c);
                    continue;
                }
                None => None,
            };
            let Some(c) = c else {
                let what =
                    "unterminated quoted string: expected \" before the end of the line".to_owned();
                return Err(SyntaxError {
                    line,
                    message: what,
                });
            };

            word.push(match c {
                'a' => '\u{7}',
                'b' => '\u{8}',
                'f' => '\u{c}',
                'n' => '\n',
                'r' => '\r',
                't' => '\t',
                'v' => '\u{b}',
                '0'..='7' => self.scan_octal_escape(c),
                other => other,
            });
        }
    }

    /// Reads an octal escape of up to three digits, with a value that fits into a byte.
    fn scan_octal_escape(&mut self, first: char) -> char {
        let mut value = first.to_digit(8).unwrap_or(0);
        for _ in 0..if first <= '3' { 2 } else { 1 } {
            let Some(digit) = self.chars.next_if(|c| c.is_digit(8)) else {
                break;
            };
            value = value * 8 + digit.to_digit(8).unwrap_or(0);
        }
        char::from_u32(value).unwrap_or_default()
    }
}

/// Replaces each `${name}` as Java's `PropertyExpander` does. Returns `None` if a property is
/// undefined, or if the expansion leaves nothing: Java rejects both.
fn expand_properties(value: &str, properties: &BTreeMap<String, String>) -> Option<String> {
    let (mut expanded, mut rest) = (String::new(), value);
    while let Some((before, after)) = rest.split_once("${") {
        // `${{...}}` and an unclosed `${` are literal text.
        let is_literal = after.starts_with('{');
        let Some((name, after)) = after.split_once(if is_literal { "}}" } else { "}" }) else {
            break;
        };
        expanded += before;
        match name {
            _ if is_literal => expanded.extend(["${", name, "}}"]),
            "/" => expanded.push('/'),
            _ => expanded += properties.get(name)?,
        }
        rest = after;
    }
    expanded += rest;
    (value.is_empty() || !expanded.is_empty()).then_some(expanded)
}

/// Returns true if `c` may appear in an unquoted word.
fn is_word_char(c: char) -> bool {
    // Exclude typographic quotes, so that they cause a specific error.
    let is_quote = matches!(c, '\u{201c}' | '\u{201d}');
    c.is_ascii_alphanumeric() || "$_-*.".contains(c) || (!c.is_ascii() && !is_quote)
}

#[cfg(test)]
mod tests {
    use zkd_proto::prng::Prng;

    use super::*;

    fn parse_error(text: &str) -> String {
        Jaas::parse(text, "jaas.conf").unwrap_err().to_string()
    }

    #[test]
    fn parses_typical_file() {
        let text = "/* Who may\r\n   log in */\r\nServer {\r\n  \
                    org.apache.zookeeper.server.auth.DigestLoginModule Required // all\r\n  \
                    user_super=\"adminsecret\"\r\n  user_bob=\"b\\\"o\\\\b\\101\";\r\n\
                    com.example.Other optional;\r\n};\r\nClient{a.B required username=\"bob\";};";
        let jaas = Jaas::parse(text, "jaas.conf").unwrap();
        let modules: Vec<&str> = jaas.sections["Server"]
            .iter()
            .map(|module| module.class.as_str())
            .collect();
        let class = "org.apache.zookeeper.server.auth.DigestLoginModule";
        assert_eq!(modules, [class, "com.example.Other"]);
        let users = jaas.users("Server");
        assert_eq!(users["bob"].0.as_str(), "b\"o\\bA");
        assert_eq!(users.len(), 2);
        assert_eq!(jaas.users("Client"), BTreeMap::new());
        assert_eq!(jaas.users("Missing"), BTreeMap::new());
        assert!(!format!("{jaas:?}").contains("adminsecret"));
        assert_eq!(Jaas::parse("", "f").unwrap().sections.len(), 0);
    }

    #[test]
    fn sections_for_kerberos() {
        let login = |options: &str| {
            let text = format!("Server {{ {KERBEROS_MODULE} required {options}; }};");
            Jaas::parse(&text, "f").unwrap().kerberos("Server").unwrap()
        };
        let keys = login(
            "useKeyTab=true storeKey=true keyTab=\"FILE:/etc/zk.keytab\" principal=\"zookeeper/a@R\"",
        );
        assert_eq!(keys.principal.as_deref(), Some("zookeeper/a@R"));
        let file = Some(PathBuf::from("/etc/zk.keytab"));
        assert_eq!(keys.source, KerberosSource::KeyTab(file));
        let cache = login("useTicketCache=\"TRUE\" useKeyTab=false").source;
        assert_eq!(cache, KerberosSource::TicketCache(None));
        assert_eq!(login("").source, KerberosSource::Nowhere);
        let other = Jaas::parse("Server { a.B required; };", "f").unwrap();
        assert_eq!(other.kerberos("Server"), None);
    }

    #[test]
    fn errors_name_line_and_remedy() {
        for (text, message) in [
            (
                "Server {\n a.B required\n user_a=\"secret\"\n};\n",
                "jaas.conf:3: expected an option",
            ),
            (
                "Server {\n a.B required;\n}\n",
                "jaas.conf:3: expected ; after the } of a section, found the end of the file",
            ),
            (
                "Server {\n a.B required user_a=\"secret;\n};\n",
                "jaas.conf:2: unterminated quoted string",
            ),
            (
                "Server {\n a.B user_a=\"secret\";\n};\n",
                "jaas.conf:2: expected one of required, requisite",
            ),
            (
                "# users\nServer {};",
                "jaas.conf:1: a comment begins with //",
            ),
            (
                "Server {\n a.B required user_a='secret';};",
                "jaas.conf:2: expected double quotes",
            ),
            (
                "Server { a.B required keyTab=/etc/x; };",
                "jaas.conf:1: a / begins a comment",
            ),
            ("Server {}; Server {};", "jaas.conf:1: duplicate section"),
            (
                "Server {",
                "jaas.conf:1: expected the class of a login module",
            ),
            (
                "Server { a.B required a=\"${x}\";};",
                "jaas.conf:1: a value refers to a ${property}",
            ),
            ("Server { /* };", "jaas.conf:1: expected the class"),
        ] {
            let found = parse_error(text);
            assert!(found.starts_with(message), "{text:?}: {found}");
            assert!(!found.contains("secret"), "{found}");
        }
    }

    #[test]
    fn comments_end_where_they_do_in_java() {
        let section = "Server { M required user_a=\"b\"; };";
        let expected = Jaas::parse(section, "").unwrap();
        for (before, after) in [("/ c\n", ""), ("/\n", "/"), ("// c\r", ""), ("", "\n/* x")] {
            let text = format!("{before}{section}{after}");
            assert_eq!(Jaas::parse(&text, "").unwrap(), expected, "{text}");
        }
    }

    #[test]
    fn properties_are_expanded_and_needed_only_in_used_sections() {
        let properties = [("a", "1"), ("b", "${a}"), ("empty", "")];
        let properties = properties.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let properties = BTreeMap::from(properties);
        for (value, expected) in [
            ("x${a}${/}${b}", Some("x1/${a}")),
            ("${{a}}${a}${a", Some("${{a}}1${a")),
            ("", Some("")),
            ("${empty}", None),
            ("x${undefined}", None),
        ] {
            let text = format!(
                "Client {{ a.B required keyTab=\"${{java.home}}\"; }};\n\
                 Server {{ a.B required user_bob=\"{value}\"; }};"
            );
            let jaas = Jaas::parse_expanded(&text, "f", &properties, &["Server"]);
            let password = jaas.ok().map(|jaas| jaas.users("Server")["bob"].0.clone());
            assert_eq!(password.as_deref(), expected, "{value}");
        }
    }

    #[test]
    fn errors_quote_no_part_of_a_password() {
        let mut prng = Prng::new(11);
        let pieces = ["Zq", "Xj", "\"", " ", ";", "=", "{", "}", "${", "%", "\n"];
        let mut error_count = 0;
        for _ in 0..3000 {
            let password: String = (0..6).map(|_| *prng.pick(&pieces)).collect();
            let quote = prng.pick(&["\"", ""]);
            let text = format!("Server {{ a.B required user_a={quote}{password}{quote}; }};");
            if let Err(error) = Jaas::parse(&text, "f") {
                error_count += 1;
                assert!(!error.to_string().contains(['Z', 'X', '%']), "{error}");
            }
        }
        assert!(error_count > 1000);
    }

    /// Generated sections parse back unchanged, with any whitespace and comments between the
    /// tokens.
    #[test]
    fn generated_files_round_trip() {
        let mut prng = Prng::new(7);
        for _ in 0..500 {
            let mut written = BTreeMap::new();
            let mut text = String::new();
            for section in 0..prng.below(4) {
                let mut options = BTreeMap::new();
                let mut blank = || *prng.pick(&["\n", " ", "// x\n", "/* \" ; */", "\r\n\t"]);
                text += &format!("S{section}{}{{{}a.B{} required ", blank(), blank(), blank());
                for option in 0..prng.below(4) {
                    let letters = ['a', '"', '\\', ';', '{', '\u{e9}', ' ', '/', '\u{1f511}'];
                    let value: String = (0..prng.below(8)).map(|_| *prng.pick(&letters)).collect();
                    let escaped = value.replace('\\', "\\\\").replace('"', "\\\"");
                    text += &format!("user_{option} = \"{escaped}\" ");
                    options.insert(format!("{option}"), Secret::from(value.as_str()));
                }
                text += ";};";
                written.insert(format!("S{section}"), options);
            }
            let jaas = Jaas::parse(&text, "f").unwrap();
            assert_eq!(jaas.sections.len(), written.len(), "{text}");
            for (section, users) in written {
                assert_eq!(jaas.users(&section), users, "{text}");
            }
            // A truncated file may be accepted or rejected, but must not cause a panic.
            let cut = usize::try_from(prng.below(60)).unwrap();
            let cut: String = text.chars().take(cut).collect();
            let _ = Jaas::parse(&cut, "f");
        }
    }
}
