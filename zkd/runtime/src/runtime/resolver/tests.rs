//! Tests of the resolver, and a name server for the tests of its users.

use parking_lot::Condvar;

use super::*;

/// The only name that [`TestNameServer`] knows.
pub(in crate::runtime) const HOST: &str = "zk1.test";

/// How a [`TestNameServer`] responds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::runtime) enum NameServerMode {
    /// [`HOST`] has this address.
    Responding(IpAddr),
    Refusing,
    NoSuchName,
    /// Lookups block until the mode changes.
    Silent,
}

/// Name service in memory, with a resolver of its own.
pub(in crate::runtime) struct TestNameServer {
    mode: Arc<(Mutex<NameServerMode>, Condvar)>,
    pub(in crate::runtime) resolver: Resolver,
}

impl TestNameServer {
    pub(in crate::runtime) fn new(mode: NameServerMode) -> Self {
        let mode = Arc::new((Mutex::new(mode), Condvar::new()));
        let shared = Arc::clone(&mode);
        let respond = move || {
            let (mode, changed) = &*shared;
            let mut mode = mode.lock();
            changed.wait_while(&mut mode, |mode| *mode == NameServerMode::Silent);
            match *mode {
                NameServerMode::Responding(address) => Ok(address),
                failure => Err(LookupError {
                    message: format!("{failure:?}"),
                    is_absent: failure == NameServerMode::NoSuchName,
                }),
            }
        };

        let respond_reverse = respond.clone();
        let resolver = Resolver::new(
            move |_| Ok(vec![SocketAddr::new(respond()?, 0)]),
            move |_| respond_reverse().map(|_| HOST.to_owned()),
        );
        Self { mode, resolver }
    }

    pub(in crate::runtime) fn set(&self, mode: NameServerMode) {
        *self.mode.0.lock() = mode;
        self.mode.1.notify_all();
    }

    /// Switches to `mode`, and lets the resolver see it unless the mode is silent.
    pub(in crate::runtime) async fn switch_to(&self, mode: NameServerMode) {
        self.set(mode);
        if mode != NameServerMode::Silent {
            self.resolver.wait(HOST).await;
            self.resolver.refresh(HOST);
            self.resolver.wait(HOST).await;
        }
    }
}

fn address(number: u8) -> IpAddr {
    [127, 0, 0, number].into()
}

#[tokio::test]
async fn a_name_keeps_its_addresses_until_a_lookup_succeeds() {
    use NameServerMode::{NoSuchName, Refusing, Responding, Silent};
    let server = TestNameServer::new(Refusing);
    for (mode, expected) in [
        (Refusing, None),
        (Responding(address(1)), Some(1)),
        (Refusing, Some(1)),
        (NoSuchName, Some(1)),
        (Silent, Some(1)),
        (Responding(address(2)), Some(2)),
    ] {
        server.switch_to(mode).await;
        let found = server.resolver.look_up(HOST).await.value;
        let expected = expected.map(|number| vec![SocketAddr::new(address(number), 0)]);
        assert_eq!(found, expected, "{mode:?}");
    }
}

#[tokio::test]
async fn a_result_is_kept_after_its_caller_has_given_up() {
    let server = TestNameServer::new(NameServerMode::Silent);
    let lookup = server.resolver.look_up(HOST);
    assert!(tokio::time::timeout(Duration::ZERO, lookup).await.is_err());

    server.set(NameServerMode::Responding(address(1)));
    assert_eq!(server.resolver.wait(HOST).await[0].ip(), address(1));
}

#[tokio::test]
async fn a_reverse_name_outlasts_a_failure_but_not_its_removal() {
    let server = TestNameServer::new(NameServerMode::Responding(address(1)));
    let resolver = &server.resolver;
    assert!(resolver.look_up_reverse(address(1)).await.is_some());

    for (mode, is_kept) in [
        (NameServerMode::Refusing, true),
        (NameServerMode::Silent, true),
        (NameServerMode::NoSuchName, false),
    ] {
        server.switch_to(mode).await;
        let found = resolver.look_up_reverse(address(1)).await;
        assert_eq!(found.is_some(), is_kept, "{mode:?}");
    }
}
