//! Copies of the data are readable only by their owner.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::process::Command;

use crate::harness::Node;

#[test]
fn backup_and_export_are_private() {
    let mut node = Node::standalone("");
    node.start();
    assert_eq!(node.connect().create("/a", b"secret").err, 0);
    let dir = node.dir.path();
    let zkd = |arguments: &[&str]| {
        let output = File::create(dir.join("output")).unwrap();
        let readable = Permissions::from_mode(0o644);
        output.set_permissions(readable).unwrap();
        let mut zkd = Command::new(env!("CARGO_BIN_EXE_zkd"));
        zkd.args(arguments).current_dir(dir).stdout(output);
        assert!(zkd.status().unwrap().success(), "{arguments:?}");
    };
    zkd(&["backup", "zoo.cfg", "copy"]);
    zkd(&["tree", "export", "--from", "zoo.cfg", "/a"]);
    for name in ["copy", "output"] {
        let mode = fs::metadata(dir.join(name)).unwrap().mode();
        assert_eq!(mode & 0o077, 0, "{name}");
    }
}
