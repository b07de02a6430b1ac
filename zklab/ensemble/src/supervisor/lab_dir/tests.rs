//! Tests the creation and cleanup of lab directories.

use super::*;

fn root(dir: &tempfile::TempDir) -> RuntimeDir {
    RuntimeDir {
        path: dir.path().to_owned(),
        data_dir_suffix: String::new(),
        is_chosen: false,
    }
}

/// Releases the locks at once. Closing the files is not enough: a child that another test is
/// spawning shares them until its `exec`.
fn release(lock: LabLock) {
    for file in [Some(lock._dir), lock._data].into_iter().flatten() {
        file.unlock().unwrap();
    }
}

#[test]
fn cleanup_removes_only_files_of_dead_lab() {
    let dir = tempfile::tempdir().unwrap();
    let data = tempfile::tempdir().unwrap();
    let root = root(&dir);
    let belongings = CleanupList {
        data_dir: data.path().to_owned(),
        nodes: vec![NodeId(1)],
        keep_data: false,
        supervisor: std::process::id(),
    };
    fs::create_dir_all(data.path().join("n1/data")).unwrap();
    fs::write(data.path().join("precious"), "").unwrap();
    let (_, held) = root.create_and_lock_lab_dir("a", &belongings).unwrap();
    let again = root.create_and_lock_lab_dir("a", &belongings).unwrap_err();
    assert_eq!(again.exit.code(), 2);
    assert_eq!(root.list_running_and_clean_up().unwrap(), ["a"]);
    release(held);
    assert!(root.list_running_and_clean_up().unwrap().is_empty());
    assert!(!data.path().join("n1").exists());
    assert!(data.path().join("precious").exists());
    assert!(!dir.path().join("a").exists());
}

#[test]
fn other_files_in_a_chosen_root_stay() {
    let dir = tempfile::tempdir().unwrap();
    let root = RuntimeDir::chosen(dir.path().to_owned()).unwrap();
    let files = ["src/a.txt", "src/lab.json", "notes"].map(|name| dir.path().join(name));
    fs::create_dir(dir.path().join("src")).unwrap();
    for file in &files {
        fs::write(file, "{}").unwrap();
    }
    let cleanup = CleanupList {
        data_dir: dir.path().join("data"),
        nodes: Vec::new(),
        keep_data: false,
        supervisor: 0,
    };
    assert!(root.list_running_and_clean_up().unwrap().is_empty());
    assert!(root.create_and_lock_lab_dir("src", &cleanup).is_err());
    assert!(files.iter().all(|file| file.exists()));
}

#[test]
fn cleanup_waits_for_exiting_server() {
    let dir = tempfile::tempdir().unwrap();
    let data = tempfile::tempdir().unwrap();
    let node = data.path().join("n1");
    fs::create_dir(&node).unwrap();
    let root = root(&dir);
    let belongings = CleanupList {
        data_dir: data.path().to_owned(),
        nodes: vec![NodeId(1)],
        keep_data: false,
        supervisor: 0,
    };
    release(root.create_and_lock_lab_dir("a", &belongings).unwrap().1);
    let mut server = std::process::Command::new("cat")
        .current_dir(&node)
        .stdin(std::process::Stdio::piped())
        .spawn()
        .unwrap();
    let (sender, swept) = std::sync::mpsc::channel();
    std::thread::spawn(move || sender.send(root.remove_unlocked_labs(Pid::this()).unwrap()));
    let silence = Duration::from_millis(200);
    assert!(swept.recv_timeout(silence).is_err() && node.exists());
    drop(server.stdin.take());
    server.wait().unwrap();
    assert!(swept.recv().unwrap());
    assert!(!node.exists());
}

#[test]
fn reaper_waits_for_own_lab_and_keeps_others() {
    let dir = tempfile::tempdir().unwrap();
    let data = tempfile::tempdir().unwrap();
    let root = root(&dir);
    let of = |supervisor| CleanupList {
        data_dir: data.path().to_owned(),
        nodes: vec![NodeId(1)],
        keep_data: false,
        supervisor,
    };
    let node = data.path().join("n1");
    fs::create_dir(&node).unwrap();
    let (_, held) = root.create_and_lock_lab_dir("a", &of(7)).unwrap();
    assert!(
        !root.remove_unlocked_labs(Pid::from_raw(7)).unwrap(),
        "the lab is still locked"
    );
    release(held);
    // A new lab with the same name was created before the reaper ran.
    let (_, held) = root.create_and_lock_lab_dir("a", &of(8)).unwrap();
    fs::create_dir_all(&node).unwrap();
    assert!(root.remove_unlocked_labs(Pid::from_raw(7)).unwrap());
    assert_eq!(root.list_running_and_clean_up().unwrap(), ["a"]);
    assert!(node.exists());
    release(held);
    assert!(root.remove_unlocked_labs(Pid::from_raw(8)).unwrap());
    assert!(!node.exists() && !dir.path().exists());
    assert!(
        root.remove_unlocked_labs(Pid::from_raw(8)).unwrap(),
        "the root directory does not exist"
    );
    assert!(!dir.path().exists(), "the sweep must not create it");
}

#[test]
fn labs_under_different_roots_never_share_data() {
    let data = tempfile::tempdir().unwrap();
    let belongings = CleanupList {
        data_dir: data.path().to_owned(),
        nodes: vec![NodeId(1)],
        keep_data: false,
        supervisor: 0,
    };
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let [one, two] = [root(&dirs[0]), root(&dirs[1])];
    release(one.create_and_lock_lab_dir("a", &belongings).unwrap().1);
    let (_, held) = two.create_and_lock_lab_dir("a", &belongings).unwrap();
    fs::create_dir(data.path().join("n1")).unwrap();
    // The first lab's data directory now belongs to the second lab.
    assert!(one.list_running_and_clean_up().unwrap().is_empty());
    assert!(data.path().join("n1").exists());
    let refused = one.create_and_lock_lab_dir("b", &belongings).unwrap_err();
    assert_eq!(refused.exit.code(), 2, "{refused}");
    assert!(one.list_running_and_clean_up().unwrap().is_empty());
    release(held);
    drop(one.create_and_lock_lab_dir("b", &belongings).unwrap());
}

#[test]
fn directories_are_created_while_other_labs_remove_their_parent() {
    let base = tempfile::tempdir().unwrap();
    let parent = base.path().join("shared");
    let start_and_stop = |name: &str| {
        for _ in 0..1000 {
            create_in_private_dir(&parent, &parent.join(name)).unwrap();
            assert_eq!(fs::metadata(&parent).unwrap().mode() & 0o777, 0o700);
            fs::remove_dir(parent.join(name)).unwrap();
            // This fails while the other lab has its directory.
            let _ = fs::remove_dir(&parent);
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(|| start_and_stop("a"));
        start_and_stop("b");
    });
}

#[test]
fn dangling_link_is_not_a_private_directory() {
    let base = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink("missing", base.path().join("link")).unwrap();
    for name in ["link", "link/"] {
        assert!(ensure_private_dir(&base.path().join(name)).is_err());
    }
}

#[test]
fn rejects_names_that_could_escape_root() {
    let dir = tempfile::tempdir().unwrap();
    for name in ["", "..", "a/b", ".a", "-x", "ä", &"x".repeat(41)] {
        assert!(root(&dir).lab_dir(name).is_err(), "{name:?}");
    }
}

#[test]
fn relative_root_is_rejected() {
    let failure = RuntimeDir::chosen("tmp/labs".into()).unwrap_err();
    assert!(failure.cause.contains(RUNTIME_DIR_ENV_VAR), "{failure}");
    assert!(failure.hint.unwrap().ends_with("/tmp/labs"));
}

#[test]
fn root_is_in_the_first_usable_directory() {
    let parent = |temp_dir: &str, read_only: &[&str]| {
        let is_writable = |dir: &Path| !read_only.iter().any(|it| dir == Path::new(it));
        let root = RuntimeDir::default_among(Path::new(temp_dir), is_writable);
        assert!(!user_data_parents().contains(&root.path));
        root.path.parent().unwrap().display().to_string()
    };
    assert_eq!(parent("/scratch", &[]), "/tmp");
    assert_eq!(parent("/scratch", &["/tmp"]), "/scratch");
    assert_eq!(parent(&"/too-long".repeat(6), &["/tmp"]), "/var/tmp");
    assert_eq!(parent("/tmp", &["/tmp", "/var/tmp"]), "/dev/shm");
}
