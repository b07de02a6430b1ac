//! Old names of released public methods and constants. Each forwards to the current name.

/// Defines the method `old`, which calls `new`: `forward!(old => new(&self, a: A) -> R)`.
#[doc(hidden)]
#[macro_export]
macro_rules! forward {
    (async $old:ident => $new:ident(&self $(, $arg:ident: $type:ty)*) $(-> $result:ty)?) => {
        pub async fn $old(&self, $($arg: $type),*) $(-> $result)? {
            self.$new($($arg),*).await
        }
    };
    ($old:ident => $new:ident(self $(, $arg:ident: $type:ty)*) $(-> $result:ty)?) => {
        pub fn $old(self, $($arg: $type),*) $(-> $result)? {
            self.$new($($arg),*)
        }
    };
    ($old:ident => $new:ident(&self $(, $arg:ident: $type:ty)*) $(-> $result:ty)?) => {
        pub fn $old(&self, $($arg: $type),*) $(-> $result)? {
            self.$new($($arg),*)
        }
    };
    ($old:ident => $new:ident(&mut self $(, $arg:ident: $type:ty)*) $(-> $result:ty)?) => {
        pub fn $old(&mut self, $($arg: $type),*) $(-> $result)? {
            self.$new($($arg),*)
        }
    };
    ($old:ident => $new:ident($($arg:ident: $type:ty),*) $(-> $result:ty)?) => {
        pub fn $old($($arg: $type),*) $(-> $result)? {
            Self::$new($($arg),*)
        }
    };
}

mod client;
mod ids;
mod jute;
mod sasl;
mod time;
mod watch;

use crate::client::{Client, ClientEvent, SaslCredentials, SessionState};
use crate::ids::{Xid, Zxid};
use crate::jute::{DecodeError, Writer};
use crate::record::opcode::OpCode;
use crate::sasl::SaslError;
use crate::sasl::digest_md5::{Challenge, DigestResponse};
use crate::time::Instant;
use crate::watch::WatchMode;
