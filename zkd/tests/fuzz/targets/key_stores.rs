//! Fuzzes key stores and trust stores in JKS, PKCS12 and PEM format. The first byte selects whether
//! the input is also used as the key store, and whether a password is set.

use std::fs::File;
use std::io::Write;
use std::os::fd::AsRawFd;

use nix::sys::memfd::{MFdFlags, memfd_create};
use zkd_config::Config;

const VALID_KEY_STORE: &[u8] = include_bytes!("../../../testdata/tls/server.jks");

pub(super) fn run(input: &[u8]) {
    let Some((flags, bytes)) = input.split_first() else {
        return;
    };
    // Without a password, the checksum of a JKS file is not verified.
    let password = ["mellon", ""][usize::from(flags & 1)];
    let (keys, key_password) = match flags & 2 {
        0 => (bytes, password),
        _ => (VALID_KEY_STORE, "mellon"),
    };
    let files = [keys, bytes].map(|bytes| {
        let mut file = File::from(memfd_create("store", MFdFlags::MFD_CLOEXEC).unwrap());
        file.write_all(bytes).unwrap();
        file
    });
    let [keys, trust] = files.each_ref().map(AsRawFd::as_raw_fd);
    let text = format!(
        "dataDir=/\nsecureClientPort=2281\n\
         ssl.keyStore.location=/proc/self/fd/{keys}\nssl.keyStore.password={key_password}\n\
         ssl.trustStore.location=/proc/self/fd/{trust}\nssl.trustStore.password={password}\n"
    );
    let parsed = Config::parse_with_extra(&text, "zoo.cfg", Vec::new()).unwrap();
    for problem in zkd_runtime::tls_problems(&parsed.config) {
        assert!(
            problem.contains("Store"),
            "the error does not name a store: {problem}"
        );
    }
}
