"""Member lists and servers that join, on zkd and on Apache ZooKeeper."""

import os
import pathlib
import random
import re
import shutil
import subprocess
import tempfile

import wire
from harness import same, test
from test_curator import java
from test_differences import (
    QUIET_S,
    as_peer,
    connect,
    files,
    is_readable,
    log_of,
    on_both,
    outcome,
    paused,
    reconfig_body,
    starts,
    wait_for_log,
    write_epochs,
    write_snapshot,
    znodes,
)
from test_sync import has_logged
from wire import (
    CLIENT_PORT,
    ELECTION_PORT,
    QUORUM_PORT,
    create_body,
    eventually,
    four_letter,
    i32,
    i64,
    ustring,
)

ONE_VOTER = {"reconfigEnabled": "true", "standaloneEnabled": "false"}


def reconfig(server, joining=None, leaving=None):
    with connect(server) as admin:
        admin.auth("digest", b"super:test")
        same("reconfig", admin.call(wire.RECONFIG, reconfig_body(joining, leaving)).err, 0)


def observer_line(t):
    host = f"{t.run.net.prefix}.5"
    return f"server.5={host}:{QUORUM_PORT}:{ELECTION_PORT}:observer;{host}:{CLIENT_PORT}"


def member_ids(server):
    return sorted(int(sid) for sid in re.findall(r"^server\.(\d+)=", four_letter(server.host, "conf"), re.MULTILINE))


def use_dynamic_file(server, version):
    path = pathlib.Path(f"{server.cfg}.dynamic.{version:x}")
    path.write_text("".join(f"{line}\n" for line in server.ensemble.membership()))
    server.members = lambda: [f"dynamicConfigFile={path}"]


def start_first_two(ensemble):
    ensemble[1].start()
    ensemble[2].start()
    return ensemble.ready()


def start_survivor(server):
    """Starts a server whose only znode, /old, comes from epoch 50."""
    write_snapshot(server, 50 << 32 | 5)
    write_epochs(server, 50)
    return server.start()


@on_both("ensemble")
def test_writes_wait_for_a_reconfiguration(t):
    leader = t.ensemble.leader()
    t.ensemble.synced()
    with connect(leader) as admin, connect(leader) as c:
        admin.auth("digest", b"super:test")
        with paused(*t.ensemble.followers()):
            admin.send(wire.RECONFIG, reconfig_body(observer_line(t)))
            eventually("the change is proposed", lambda: has_logged(leader, "server.5="))
            c.send(wire.CREATE, create_body(t.path))
            if t.kind == "zkd":
                same("the write is answered", is_readable(c, QUIET_S), False)
                same("the write is proposed", has_logged(leader, t.path), False)
            else:
                eventually("the write is proposed", lambda: has_logged(leader, t.path))
        same("errors", (admin.reply().err, c.reply().err), (0, 0))


@on_both("ensemble")
def test_removed_server(t):
    leader, removed = t.ensemble.leader(), t.ensemble.followers()[0]
    reconfig(leader, leaving=str(removed.sid))
    try:
        eventually("it has the new list", lambda: (ids := member_ids(removed)) and removed.sid not in ids)
        mode = t.expected(zkd="observer", apache="follower")
        removed.wait_mode(mode)
    finally:
        line = f"server.{removed.sid}={removed.host}:{QUORUM_PORT}:{ELECTION_PORT}:participant;{removed.address}"
        eventually("it is added again", lambda: is_added(leader, line))
        removed.wait_mode("follower")


def is_added(leader, line):
    with connect(leader) as admin:
        admin.auth("digest", b"super:test")
        return outcome(lambda: admin.call(wire.RECONFIG, reconfig_body(line)).err) == 0


@on_both("ensemble")
def test_voter_that_accepted_a_later_epoch(t):
    follower = t.ensemble.followers()[0]
    follower.kill()
    (epoch_file,) = files(follower, "acceptedEpoch")
    epoch = int(epoch_file.read_text())
    epoch_file.write_text(str(epoch + 5))
    follower.start()
    if t.kind == "zkd":
        t.ensemble.ready()
        with connect(follower) as c:
            same("the epoch after one election", c.sync().zxid >> 32, epoch + 6)
    else:
        wait_for_log(follower, "is less than accepted epoch")
        follower.kill()
        epoch_file.write_text(str(epoch))


@on_both("own")
def test_stale_server_with_a_later_epoch(t):
    ensemble = start_first_two(t.servers(3))
    leader, (follower,) = ensemble.leader(), ensemble.followers()
    connect(leader).made("/acknowledged")
    stale = start_survivor(ensemble[3])
    wait_for_log(stale, t.expected(zkd="staying out of the ensemble", apache="is less than accepted epoch"))
    leader.kill()
    if t.kind == "zkd":
        assert starts(leader)  # the stale server does not vote
    else:
        stale.wait_mode("leader")
    follower.wait_mode("leader", "follower")
    t.expect("znodes after the next election", znodes(follower), zkd=["acknowledged"], apache=["old"])


@on_both("own")
def test_survivor_joins_a_quorum_without_data(t):
    ensemble = start_first_two(t.servers(3))
    survivor = start_survivor(ensemble[3])
    if t.kind == "zkd":
        survivor.wait_mode("leader")
        ensemble.ready()
    else:
        wait_for_log(survivor, "is less than accepted epoch")
    t.expect("znodes", znodes(ensemble[1]), zkd=["old"], apache=[])


@on_both("own")
def test_standalone_data_joins_an_empty_ensemble(t):
    ensemble = start_first_two(t.servers(3))
    connect(ensemble[1]).made("/new")
    write_snapshot(ensemble[3], 0x500)
    if t.kind == "zkd":
        wait_for_log(ensemble[3].start(), "znodes from standalone operation")
        same("its mode", ensemble[3].mode(), "")
    else:
        assert starts(ensemble[3])
        same("its znodes", znodes(ensemble[3]), ["new"])


@on_both("own")
def test_empty_servers_beside_a_running_standalone_server(t):
    ensemble = t.servers(3)
    ensemble[1].members = list  # its zoo.cfg has no server lines yet
    assert starts(ensemble[1])
    connect(ensemble[1]).made("/old")
    ensemble[2].start()
    if t.kind == "zkd":
        # Two empty servers would elect a leader if server 1 did not respond within 1 s.
        wait_for_log(ensemble[2], "waiting for server 1")
    ensemble[3].start()
    for server in (ensemble[2], ensemble[3]):
        if t.kind == "zkd":
            wait_for_log(server, "waiting for server 1")
            same("its mode", server.mode(), "")
        else:
            server.wait_mode("leader", "follower")
            same("its znodes", znodes(server), [])


@on_both("own")
def test_versioned_list_joins_a_static_leader(t):
    ensemble = start_first_two(t.servers(3))
    joiner = ensemble[3]
    use_dynamic_file(joiner, 1 << 32)
    joiner.extra_lines = ["reconfigEnabled=true"]
    joiner.start()
    if t.kind == "zkd":
        joiner.wait_mode("follower")
    else:
        wait_for_log(ensemble.leader(), "has a later activated configuration")


@on_both("own")
def test_member_list_from_a_non_member(t):
    server = t.servers(3, keys={"reconfigEnabled": "true"})[1].start()
    hosts = {sid: f"{t.run.net.prefix}.{sid}" for sid in (6, 7)}
    foreign = "".join(f"server.{sid}={host}:{QUORUM_PORT}:{ELECTION_PORT}:participant\n" for sid, host in hosts.items())
    vote = i32(0) + i64(7) + i64(0) + i64(1) + i64(0) + i32(2) + ustring(f"{foreign}version=500000000")
    peer = as_peer(server, 7, hosts[7])
    adopted = pathlib.Path(f"{server.cfg}.dynamic.500000000")

    def has_reacted():
        outcome(peer.send_frame, vote)  # repeated, because the server may not be LOOKING yet
        return adopted.exists() or "has another list of servers" in log_of(server)
    eventually("it reacts to the list", has_reacted, every_s=0.2)
    t.expect("it adopts the list", adopted.exists(), zkd=False, apache=True)


@on_both("own")
def test_reconfiguration_with_a_read_only_zoo_cfg(t):
    server = t.servers(1, keys=ONE_VOTER)[1]
    server.members = server.ensemble.membership
    os.mkdir(f"{server.cfg}.tmp")  # makes rewriting zoo.cfg fail, even for root
    assert starts(server)
    reconfig(server, observer_line(t))
    server.kill()
    assert starts(server)
    t.expect("members after a restart", member_ids(server), zkd=[1, 5], apache=[1])


@on_both("own")
def test_configuration_version_above_the_zxids(t):
    server, version = t.servers(1, keys=ONE_VOTER)[1], 9 << 32
    use_dynamic_file(server, version)
    write_snapshot(server, 1 << 32 | 5)
    assert starts(server)
    with connect(server) as admin:
        admin.auth("digest", b"super:test")
        error = admin.call(wire.RECONFIG, reconfig_body(observer_line(t), None)).err
    t.expect("reconfig", error, zkd=wire.BAD_VERSION, apache=0)
    same("members", member_ids(server), [1])


@on_both("handover")
def test_data_of_another_ensemble(t):
    server = t.servers(1, keys=ONE_VOTER)[1]
    server.kind = "zkd"  # only zkd records which ensemble the data belong to
    assert starts(server)
    connect(server).made("/old")
    eventually("the list is recorded", pathlib.Path(server.data, "zoo.cfg.dynamic.state").exists)
    server.stop()
    for path in pathlib.Path(server.dir).glob("zoo.cfg.*"):
        path.unlink()
    server.kind, server.host = t.kind, f"{t.run.net.prefix}.2"
    t.expect("it starts with an unrelated list", starts(server), zkd=False, apache=True)


@on_both("own")
def test_unreadable_next_file(t):
    server = t.servers(1, keys=ONE_VOTER)[1]
    use_dynamic_file(server, 1 << 32)
    pathlib.Path(f"{server.cfg}.dynamic.next").write_text("server.1=garbage\n")
    t.expect("it starts", starts(server), zkd=True, apache=False)


@on_both("own")
def test_volume_of_another_ensemble(t):
    volumes = []
    for name in ("own", "other"):
        ensemble = t.servers(2, name)
        start_first_two(ensemble)
        connect(ensemble[1]).made(f"/{name}")
        for server in ensemble.servers:
            if t.kind == "zkd":
                wait_for_log(server, "belongs to the ensemble with the id")
            same("znodes", znodes(server), [name])
        for server in ensemble.servers:
            server.stop()
        volumes.append(ensemble)
    own, other = volumes
    shutil.rmtree(own[2].data)
    shutil.copytree(other[2].data, own[2].data)
    write_epochs(own[2], 50)
    own[1].start()
    own[2].start()
    if t.kind == "zkd":
        for server in own.servers:
            wait_for_log(server, "belongs to another ensemble")
    else:
        own[2].wait_mode("leader")
        same("the leader's znodes", znodes(own[2]), ["other"])


@on_both("own")
def test_lost_log_directory(t):
    server = t.standalone()
    logs = pathlib.Path(server.dir, "logs")
    server.extra_lines = [f"dataLogDir={logs}"]
    assert starts(server)
    connect(server).made("/acknowledged")
    server.kill()
    shutil.rmtree(logs)
    t.expect("znodes", starts(server) and znodes(server), zkd=False, apache=[])


@on_both("own")
def test_database_in_a_subdirectory(t):
    server = t.standalone()
    assert starts(server)
    connect(server).made("/acknowledged")
    server.stop()
    os.renames(f"{server.data}/version-2", f"{server.data}/data/version-2")
    t.expect("znodes", starts(server) and znodes(server), zkd=False, apache=[])


def random_member_list(rng):
    """Returns a member list with groups, weights, observers and several addresses."""
    lines, groups = [], {}
    for sid in range(1, rng.randint(3, 7) + 1):
        is_observer = sid > 2 and rng.random() < 0.4
        hosts = [f"127.0.{net}.{sid}" for net in rng.sample(range(3), rng.randint(1, 2))]
        role = ":observer" if is_observer else ""
        lines.append(f"server.{sid}=" + "|".join(f"{host}:{QUORUM_PORT}:{ELECTION_PORT}{role}" for host in hosts))
        is_grouped = not is_observer or rng.random() < 0.7
        if is_grouped:
            groups.setdefault(rng.randint(1, 3), []).append(str(sid))
        # Apache's parser has no default weight for an observer in a group.
        if is_observer and is_grouped or rng.random() < 0.6:
            lines.append(f"weight.{sid}={rng.randint(0, 2)}")
    lines += [f"group.{group}={':'.join(ids)}" for group, ids in groups.items()]
    return "".join(f"{line}\n" for line in lines)


@test("differences-own-zkd")
def test_apache_reads_random_member_lists_as_the_same_quorums(t):
    rng, files_to_parse = random.Random(1), []
    with tempfile.TemporaryDirectory() as root:
        config = pathlib.Path(root, "zoo.cfg")
        pathlib.Path(root, "myid").write_text("1")
        for index in range(60):
            written = random_member_list(rng)
            config.write_text(f"dataDir={root}\nclientPort={CLIENT_PORT}\ninitLimit=5\nsyncLimit=5\nmultiAddress.enabled=true\n{written}")
            done = subprocess.run([t.run.zkd, "check", config], capture_output=True, text=True, check=False)
            if "allow no quorum" in done.stderr:
                continue
            same(f"status of zkd check: {done.stderr}", done.returncode, 0)
            rewritten = re.findall(r"^#   ((?:server|group|weight)\..*\n)", done.stdout, re.MULTILINE)
            for kind, text in (("written", written), ("rewritten", "".join(rewritten))):
                files_to_parse.append(pathlib.Path(root, f"{kind}-{index}"))
                files_to_parse[-1].write_text(text)
        parsed = subprocess.run(java("MemberLists.java", *files_to_parse), capture_output=True, text=True, check=False)
    same(f"status of Apache's parser: {parsed.stderr[-600:]}", parsed.returncode, 0)
    systems = parsed.stdout.splitlines()
    assert len(systems) == len(files_to_parse) >= 60, len(systems)
    for index in range(0, len(systems), 2):
        same(files_to_parse[index].name, systems[index + 1], systems[index])
