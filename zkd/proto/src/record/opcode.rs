//! Operation codes (`ZooDefs.OpCode`), shared by client requests and transaction types.

macro_rules! opcodes {
    ($($(#[doc = $doc:literal])+ $name:ident = $code:literal,)+) => {
        /// Type of a request or a transaction.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        #[repr(i32)]
        pub enum OpCode {
            $($(#[doc = $doc])+ $name = $code,)+
        }

        impl OpCode {
            /// Returns the operation with this code, or `None` if it is unknown.
            #[must_use]
            pub fn from_code(code: i32) -> Option<Self> {
                match code {
                    $($code => Some(Self::$name),)+
                    _ => None,
                }
            }
        }
    };
}

opcodes! {
    /// Create a znode and return its path.
    Create = 1,
    /// Delete a znode.
    Delete = 2,
    /// Get the `Stat` of a znode, or watch for its creation.
    Exists = 3,
    /// Get the data and `Stat` of a znode.
    GetData = 4,
    /// Replace the data of a znode.
    SetData = 5,
    /// Get the ACL and `Stat` of a znode.
    GetAcl = 6,
    /// Replace the ACL of a znode.
    SetAcl = 7,
    /// Get the names of a znode's children.
    GetChildren = 8,
    /// Wait until this server has caught up with the leader.
    Sync = 9,
    /// Heartbeat.
    Ping = 11,
    /// Get the names of a znode's children, and its `Stat`.
    GetChildren2 = 12,
    /// Check a version; only inside a multi.
    Check = 13,
    /// Perform several writes atomically.
    Multi = 14,
    /// Create a znode and return its path and `Stat`.
    Create2 = 15,
    /// Change the ensemble's member list.
    Reconfig = 16,
    /// Check whether a watch is set.
    CheckWatches = 17,
    /// Remove a watch.
    RemoveWatches = 18,
    /// Create a container.
    CreateContainer = 19,
    /// Delete an empty container or an expired TTL znode. Only the leader issues it.
    DeleteContainer = 20,
    /// Create a TTL node.
    CreateTtl = 21,
    /// Perform several reads in one request.
    MultiRead = 22,
    /// Add an identity to the connection.
    Auth = 100,
    /// Re-register watches after a reconnect.
    SetWatches = 101,
    /// Exchange a SASL token.
    Sasl = 102,
    /// List the session's ephemeral znodes.
    GetEphemerals = 103,
    /// Count all descendants of a znode.
    GetAllChildrenNumber = 104,
    /// Re-register watches after a reconnect, including persistent ones.
    SetWatches2 = 105,
    /// Add a persistent watch.
    AddWatch = 106,
    /// List the identities of the connection.
    WhoAmI = 107,
    /// Open a session (internal).
    CreateSession = -10,
    /// Close the session.
    CloseSession = -11,
    /// Transaction that records a rejected request.
    Error = -1,
}

impl OpCode {
    /// Returns the numeric code used on the wire.
    #[must_use]
    pub fn code(self) -> i32 {
        self as i32
    }

    /// Returns true if the operation becomes a transaction, which the leader must order.
    #[must_use]
    pub fn is_write(self) -> bool {
        matches!(
            self,
            Self::Create
                | Self::Create2
                | Self::CreateTtl
                | Self::CreateContainer
                | Self::Delete
                | Self::DeleteContainer
                | Self::SetData
                | Self::SetAcl
                | Self::Check
                | Self::Multi
                | Self::Reconfig
                | Self::CreateSession
                | Self::CloseSession
        )
    }
}
