//! Tests that an application is an ordinary host, on every kind of network that has links.

use super::*;

/// Listens on a free port of `ip`, prints the port, and sends a line to every connection.
pub(super) fn listen(ip: &str) -> ExitCode {
    let listener = TcpListener::bind((ip, 0)).unwrap();
    println!("{}", listener.local_addr().unwrap().port());
    greet(&listener)
}

/// Like [`listen`], at the host's address outside 127.0.0.0/8. It prints the address and the port.
pub(super) fn provide() -> ExitCode {
    let routes = std::fs::read_to_string("/proc/self/net/fib_trie").unwrap();
    let lines = Vec::from_iter(routes.lines());
    let own = lines
        .windows(2)
        .filter(|pair| pair[1].ends_with("/32 host LOCAL"));
    let mut own = own.filter_map(|pair| pair[0].rsplit(' ').next()?.parse().ok());
    let ip: std::net::Ipv4Addr = own
        .find(|ip: &std::net::Ipv4Addr| !ip.is_loopback())
        .unwrap();

    let listener = TcpListener::bind((ip, 0)).unwrap();
    println!("{}", listener.local_addr().unwrap());
    greet(&listener)
}

fn greet(listener: &TcpListener) -> ExitCode {
    let mut open = Vec::new();
    for mut stream in listener.incoming().flatten() {
        // The client may have given up.
        let _ = stream.write_all(b"hello\n");
        open.push(stream);
    }
    ExitCode::SUCCESS
}

/// Returns the option for the application `db`, which listens on `ip`.
fn db_option(lab: &LabFixture, ip: &str) -> String {
    format!("--app=db=exec {} --listen {ip}", lab.test_binary.display())
}

fn up(lab: &LabFixture, options: &str, apps: &[&str]) {
    let mut up = lab.command(&format!("up --nodes 1 --net {} {options}", kind()));
    let output = up.args(apps).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

fn stdout(command: &mut Command) -> String {
    String::from_utf8(command.output().unwrap().stdout).unwrap()
}

fn first_log_line(lab: &LabFixture, app: &str) -> String {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let log = stdout(&mut lab.command(&format!("logs {app}")));
        if let Some((line, _)) = log.split_once('\n') {
            return line.to_owned();
        }
        assert!(Instant::now() < deadline, "{app} printed nothing");
    }
}

/// Asserts whether `bash`, started by the `launcher`, gets a response from an address.
#[track_caller]
fn assert_reaches(mut launcher: Command, address: &str, is_expected: bool) {
    let path = address.replace(':', "/");
    let script = format!("exec 3<>/dev/tcp/{path} && printf ruok >&3 && read -rn1 <&3");
    let limit = if is_expected { "60" } else { "0.5" };
    let status = (launcher.args(["timeout", limit, "bash", "-c", &script])).status();
    assert_eq!(status.unwrap().success(), is_expected, "{launcher:?}");
}

pub(super) fn all_programs_get_their_own_proc_and_the_same_variables() {
    const PROBE: &str = "read -r pid _ </proc/self/stat; [ $pid = $$ ] && \
        echo $ZK_HOSTS $ZKLAB_ADDR_my_web $ZKLAB_ADDR_db $ZKLAB_NODE $ZKLAB_ADDR";
    for options in ["", "--relay"] {
        // On many hosts, only root can open /dev/net/tun.
        let lab = match kind() {
            NetKind::Tun => LabFixture::new(),
            _ => LabFixture::unprivileged(),
        };
        let apps = ["my-web", "db"].map(|app| format!("--app={app}={PROBE}; sleep 1000"));
        up(&lab, options, &[&apps[0], &apps[1]]);
        let (env, status) = (lab.json("env"), lab.json("status"));
        let common = ["ZK_HOSTS", "ZKLAB_ADDR_my_web", "ZKLAB_ADDR_db"];
        let common = common.map(|name| env[name].as_str().unwrap()).join(" ");
        for app in status["apps"].as_array().unwrap() {
            let [name, addr] = ["name", "addr"].map(|key| app[key].as_str().unwrap());
            let expected = format!("{common} {name} {addr}");
            assert_eq!(first_log_line(&lab, name), expected);
            let seen = stdout(lab.command(&format!("exec {name} -- sh -c")).arg(PROBE));
            assert_eq!(seen.trim(), expected);
        }
    }
}

pub(super) fn application_is_cut_off_from_servers_peers_or_everything() {
    let lab = LabFixture::new();
    let apps = [&db_option(&lab, "$ZKLAB_ADDR"), "--app=web=sleep 1000"];
    up(&lab, "--relay", &apps);
    let port = first_log_line(&lab, "db");
    let addr = lab.json("status")["apps"][0]["addr"].take();
    let db = format!("{}:{port}", addr.as_str().unwrap());
    let server = lab.json("env")["ZK_HOSTS"].take();
    for (partition, has_servers, has_peers) in [
        ("isolate db", false, true),
        ("cut db:apps", true, false),
        ("isolate db --clients include", false, false),
    ] {
        let notes = lab.json(&format!("partition {partition}"))["notes"].to_string();
        assert_eq!(notes.contains("(web) stay up"), has_peers, "{notes}");
        let names_remedy = notes.contains("--net packet");
        assert_eq!(names_remedy, !has_peers && !kind().has_namespaces());
        // Without the preloaded library, a program behaves as if it were linked statically.
        for launcher in ["exec db --", "exec db -- env -u LD_PRELOAD"] {
            assert_reaches(lab.command(launcher), server.as_str().unwrap(), has_servers);
        }
        assert_reaches(lab.command("exec web --"), &db, has_peers);
        let has_host = has_servers || has_peers || !kind().has_namespaces();
        assert_reaches(Command::new("env"), &db, has_host);
        lab.json("heal");
    }
    for without_effect in ["firewall db", "isolate db --clients exclude"] {
        let output = lab.run(&format!("partition {without_effect}"));
        assert_eq!(output.status.code(), Some(3), "{output:?}");
    }
}

pub(super) fn consumer_reaches_a_provider_at_its_registered_address() {
    let lab = LabFixture::new();
    let zkd = std::path::Path::new(env!("CARGO_BIN_EXE_zklab")).with_file_name("zkd");
    let cli = format!("{} cli --server $ZK_HOSTS", zkd.display());
    let provider = format!(
        "--app=provider={} --provide | {{ read -r own; {cli} create /service $own >/dev/null 2>&1; echo $own; }}",
        lab.test_binary.display()
    );
    up(&lab, "", &[&provider, "--app=consumer=sleep 1000"]);
    let registered = first_log_line(&lab, "provider");
    let consume = |script: &str| {
        let mut command = lab.command("exec consumer -- bash -c");
        command.arg(format!(
            "found=$({cli} get /service); exec 3<>/dev/tcp/${{found/://}} && {script}"
        ));
        command
    };
    assert_eq!(stdout(&mut consume("head -n1 <&3")), "hello\n");

    let (ip, _) = registered.split_once(':').unwrap();
    assert!(TcpListener::bind((ip, 0)).is_err(), "the host has {ip}");

    lab.json("partition cut provider:consumer");
    assert_reaches(lab.command("exec consumer --"), &registered, false);
    lab.json("heal");
    assert_reaches(lab.command("exec consumer --"), &registered, true);

    // The reset must be addressed to the ends of the connection.
    let mut waiting = consume("read -r <&3 && echo open && timeout 60 cat <&3 2>/dev/null");
    let mut waiting = waiting.stdout(Stdio::piped()).spawn().unwrap();
    waiting
        .stdout
        .as_mut()
        .unwrap()
        .read_exact(&mut [0; 5])
        .unwrap();
    lab.json("partition cut provider:consumer --style reset");
    assert_eq!(waiting.wait().unwrap().code(), Some(1));
}

pub(super) fn relay_has_one_port_at_all_servers() {
    let lab = LabFixture::new();
    up(&lab, "--observers 1 --relay", &[]);
    lab.json("add --observer");

    let env = lab.json("env");
    let hosts = Vec::from_iter(env["ZK_HOSTS"].as_str().unwrap().split(','));
    let port = hosts[0].split_once(':').unwrap().1;
    assert_eq!(hosts.len(), 3);
    for host in &hosts {
        assert!(host.ends_with(&format!(":{port}")), "{hosts:?}");
        assert_reaches(Command::new("env"), host, true);
    }
}

pub(super) fn statically_linked_program_belongs_to_its_application() {
    let zkd = std::path::Path::new(env!("CARGO_BIN_EXE_zklab")).with_file_name("zkd");
    for options in ["", "--relay"] {
        let lab = LabFixture::new();
        // The client has neither the library nor the lab's variables.
        let client = format!("env -i {} cli --server $ZK_HOSTS ls /", zkd.display());
        let app = format!("--app=web={client} 2>&1 | grep -F '[zookeeper]'; sleep 1000");
        up(&lab, options, &[&app]);
        first_log_line(&lab, "web");
        assert_ne!(lab.json("link show web>n1")["sent"], 0);
        if !options.is_empty() {
            let trace = stdout(&mut lab.command("trace --app web --no-follow"));
            assert!(trace.contains("getChildren"), "{trace}");
        }
    }
}

pub(super) fn checks_and_workload_reach_a_service() {
    let lab = LabFixture::new();
    let check = "bash -c 'read -r </dev/tcp/$ZKLAB_ADDR_db/$(cat $ZKLAB_CASE_DIR/port)'";
    let mut test = lab.command(&format!("test --calm --nodes 1 --net {}", kind()));
    test.arg(db_option(&lab, "$ZKLAB_ADDR >$ZKLAB_CASE_DIR/port"))
        .args(["--ready", "test -s $ZKLAB_CASE_DIR/port", "--verify", check]);
    let output = test.args(["--", "sh", "-c", check]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

pub(super) fn fault_that_the_proxy_cannot_inject_is_rejected() {
    let lab = LabFixture::new();
    up(
        &lab,
        "",
        &[&db_option(&lab, "127.0.0.1"), "--app=web=sleep 1000"],
    );
    let port = first_log_line(&lab, "db");
    let script = format!("exec 3<>/dev/tcp/127.0.0.1/{port} && head -n1 <&3 && read -r");
    let mut client = lab.command("exec web -- bash -c");
    client.arg(script).stdin(Stdio::piped());
    let mut client = client.stdout(Stdio::piped()).spawn().unwrap();
    (client.stdout.as_mut().unwrap().read_exact(&mut [0; 6])).unwrap();
    for fault in [
        "partition cut web:db",
        "partition one-way db>web",
        "partition isolate db --clients include",
        "link set db:apps --delay 1s",
        "partition cut clients:db",
    ] {
        let output = lab.run(fault);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(5), "{fault}: {errors}");
        assert!(errors.contains("--net packet"), "{fault}: {errors}");
    }
    assert_eq!(lab.json("status")["faults"].to_string(), "[]");
    drop(client.stdin.take());
    client.wait().unwrap();
    assert_eq!(
        lab.json("partition cut web:db")["has_only_unused_links"],
        true
    );
}

pub(super) fn cut_of_unused_links_is_inconclusive() {
    let attempt = "zklab exec a -- timeout 1 bash -c ': </dev/tcp/$ZKLAB_ADDR_b/1'; true";
    let attempt = attempt.replace("zklab", env!("CARGO_BIN_EXE_zklab"));
    for (command, is_used) in [("true", false), (&attempt, true)] {
        let lab = LabFixture::new();
        let scenario = format!(
            "name = 'x'\nlab = {{ nodes = 1, apps = {{ a = 'sleep 1000', b = 'sleep 1000' }} }}\n\
             load = {{ rate = 50 }}\nstep = [{{ do = 'cut a:b' }}, {{ exec = {command:?} }}]"
        );
        std::fs::write(lab.dir.path().join("x.toml"), scenario).unwrap();
        let text = stdout(&mut lab.command("--json run x.toml --net proxy"));
        assert_eq!(text.contains("saw no connection"), !is_used, "{text}");
    }
}

pub(super) fn datagrams_reach_an_application() {
    let lab = LabFixture::new();
    up(&lab, "", &["--app=web=sleep 1000"]);
    let addr = lab.json("env")["ZKLAB_ADDR_web"].take();
    let socket = UdpSocket::bind((addr.as_str().unwrap(), 0)).unwrap();
    socket.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    let path = socket.local_addr().unwrap().to_string().replace(':', "/");
    let mut sender = lab.command("exec n1 -- bash -c");
    sender
        .arg(format!("echo >/dev/udp/{path}"))
        .status()
        .unwrap();
    socket.recv(&mut [0; 1]).unwrap();
}

pub(super) fn programs_get_long_sessions() {
    let lab = LabFixture::new();
    let ask = "bash -c 'exec 3<>/dev/tcp/${ZK_HOSTS/://}; printf conf >&3; cat <&3'";
    let ask = format!("{ask} | grep maxSessionTimeout");
    let app = format!("--app=web={ask}; sleep 1000");
    for (options, limit) in [("", 3_600_000), ("--set maxSessionTimeout=5000", 5000)] {
        up(&lab, options, &[&app]);
        let expected = format!("maxSessionTimeout={limit}");
        assert_eq!(first_log_line(&lab, "web"), expected);
        lab.json("down");
    }
    let step = format!("{ask} >seen");
    let scenario = format!("name = 'x'\nlab = {{ nodes = 1 }}\nstep = [{{ exec = {step:?} }}]");
    std::fs::write(lab.dir.path().join("x.toml"), scenario).unwrap();
    lab.run("run x.toml");
    let seen = std::fs::read_to_string(lab.dir.path().join("seen")).unwrap();
    assert_eq!(seen, "maxSessionTimeout=3600000\n");
}
