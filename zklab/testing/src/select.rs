//! Selects the clients and requests that a fault hits.

/// Selection of clients, and optionally of their requests.
///
/// ```
/// use zklab_testing::Select;
///
/// let second_order = Select::requests("create", "/orders/*").nth(2);
/// let lock_holder = Select::all().owner("/locks");
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct Select {
    args: Vec<String>,
}

impl Select {
    /// Selects all clients.
    pub fn all() -> Self {
        Self { args: Vec::new() }
    }

    /// Selects the first request with this operation (`create`, `setData`, `write`, `any`) whose
    /// path matches `pattern`. `*` matches within a path segment, and `**` across segments.
    pub fn requests(operation: &str, pattern: &str) -> Self {
        Self {
            args: vec![operation.to_owned(), pattern.to_owned()],
        }
    }

    /// Selects the first watch event whose path matches `pattern`.
    pub fn events(pattern: &str) -> Self {
        Self {
            args: vec![pattern.to_owned()],
        }
    }

    /// Restricts the selection to an application that the lab started.
    pub fn app(self, name: &str) -> Self {
        self.option("app", name)
    }

    /// Restricts the selection to one session, given by its id in hexadecimal.
    pub fn session(self, id: &str) -> Self {
        self.option("session", id)
    }

    /// Restricts the selection to the owner of an ephemeral znode, or to the holder of the lock
    /// whose directory is `path`.
    pub fn owner(self, path: &str) -> Self {
        self.option("owner", path)
    }

    /// Starts with the `n`th matching request instead of the first.
    pub fn nth(self, n: u32) -> Self {
        self.option("nth", &n.to_string())
    }

    /// Selects this many matching requests instead of one.
    pub fn times(self, count: u32) -> Self {
        self.option("times", &count.to_string())
    }

    /// Adds any option of the fault's command, such as `option("outage", "2s")`.
    pub fn option(mut self, name: &str, value: &str) -> Self {
        self.args.push(format!("--{name}={value}"));
        self
    }

    /// Returns true if the selection names no request, application or session.
    pub(super) fn is_all(&self) -> bool {
        let selectors = ["--app=", "--session=", "--owner="];
        self.args()
            .all(|arg| arg.starts_with("--") && !selectors.iter().any(|name| arg.starts_with(name)))
    }

    pub(super) fn args(&self) -> impl Iterator<Item = &str> {
        self.args.iter().map(String::as_str)
    }
}
