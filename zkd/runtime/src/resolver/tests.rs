//! Tests of the resolver, and a name server for the tests of its users.

use parking_lot::Condvar;

use super::table::{FRESH_RESULT_WAIT, KEYS_MAX};
use super::*;

/// The only name that [`TestNameServer`] knows.
pub(crate) const HOST: &str = "zk1.test";

/// How a [`TestNameServer`] responds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NameServerMode {
    /// [`HOST`] has this address.
    Responding(IpAddr),
    Refusing,
    NoSuchName,
    /// Lookups block until the mode changes.
    Silent,
}

/// Name service in memory, with a resolver of its own.
pub(crate) struct TestNameServer {
    mode: Arc<(Mutex<NameServerMode>, Condvar)>,
    pub(crate) resolver: Resolver,
}

impl TestNameServer {
    pub(crate) fn new(mode: NameServerMode) -> Self {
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

    pub(crate) fn set(&self, mode: NameServerMode) {
        *self.mode.0.lock() = mode;
        self.mode.1.notify_all();
    }

    /// Switches to `mode`, and lets the resolver see it unless the mode is silent.
    pub(crate) async fn switch_to(&self, mode: NameServerMode) {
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

#[test]
fn a_pod_address_expires() {
    let resolver = TestNameServer::new(NameServerMode::Refusing).resolver;
    let margin = Duration::from_secs(15);
    for (age, expected) in [
        (
            POD_ADDRESS_VALIDITY.saturating_sub(margin),
            Some(address(1)),
        ),
        (POD_ADDRESS_VALIDITY, None),
    ] {
        let entry = (address(1), Instant::now() - age);
        resolver.pod_addresses.lock().insert(HOST.to_owned(), entry);
        assert_eq!(resolver.pod_address(HOST), expected);
    }
}

#[test]
fn a_caller_waits_for_a_lookup_only_while_it_is_new() {
    let mut state = TestNameServer::new(NameServerMode::Refusing)
        .resolver
        .state(HOST);
    assert_eq!(state.wait_until(), None);

    // A start in the future keeps the result independent of this test's speed.
    let start = Instant::now() + Duration::from_secs(60);
    state.pending_since = Some(start);
    assert_eq!(state.wait_until(), Some(start + FRESH_RESULT_WAIT));

    state.pending_since = Some(Instant::now() - FRESH_RESULT_WAIT);
    assert_eq!(state.wait_until(), None);
}

#[tokio::test]
async fn a_full_table_forgets_the_key_that_has_been_idle_for_longest() {
    let table = LookupTable::new(|key: &usize| Ok(*key));
    for key in 0..KEYS_MAX {
        table.look_up(&key).await;
    }
    assert!((0..KEYS_MAX).all(|key| table.state(&key).value == Some(key)));

    table.look_up(&KEYS_MAX).await;
    assert_eq!(table.state(&0).value, None);
    assert!((1..=KEYS_MAX).all(|key| table.state(&key).value == Some(key)));
}

#[tokio::test]
async fn only_an_absent_name_withdraws_its_address() {
    use NameServerMode::{NoSuchName, Refusing, Responding};
    let server = TestNameServer::new(Refusing);
    let resolver = &server.resolver;
    for mode in [Responding(address(1)), NoSuchName, Refusing, NoSuchName] {
        server.switch_to(mode).await;
        assert_eq!(resolver.is_withdrawn(HOST, address(1)), mode == NoSuchName);
    }

    resolver.record_pod_address(HOST, address(2));
    assert!(resolver.is_withdrawn(HOST, address(1)));
    assert!(!resolver.is_withdrawn(HOST, address(2)));
}
