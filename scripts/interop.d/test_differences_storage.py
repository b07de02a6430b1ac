"""Damaged, incomplete and shared data directories, on zkd and on Apache ZooKeeper."""

import os
import shutil
import struct
import zlib

from harness import same
from test_differences import (
    connect,
    files,
    log_of,
    on_both,
    outcome,
    starts,
    wait_for_log,
    write_epochs,
    write_file,
    write_snapshot,
    znodes,
)
from test_modes import figure
from wire import SET_DATA, buffer, eventually, i32, i64, ustring

NAMES = [f"n{n}" for n in range(10)]
LOG_HEADER, RECORD_HEADER = 16, 12
EPOCH_1, EPOCH_2 = 1 << 32, 2 << 32


def crashed_server(t):
    """Returns a standalone server that was killed after it had acknowledged the creates of NAMES."""
    server = t.standalone()
    server.kind = "zkd"  # writes the same log as Apache, and saves starting a JVM
    assert starts(server)
    c = connect(server)
    for name in NAMES:
        c.made(f"/{name}", f"data of {name}".encode())
    server.kill()
    server.kind = t.kind
    return server


def find_record(server, text):
    """Returns the txn log that contains the text, its bytes, and the bounds of that record."""
    (log,) = [log for log in files(server, "log.*") if text in log.read_bytes()]
    data, start = bytearray(log.read_bytes()), LOG_HEADER
    while True:
        end = start + RECORD_HEADER + struct.unpack_from("!i", data, start + 8)[0] + 1
        if text in data[start:end]:
            return log, data, start, end
        start = end


def alter_txn(server, old, new):
    """Replaces bytes in a logged txn and corrects its checksum, so that only the digest differs."""
    log, data, start, end = find_record(server, old)
    data[start:end] = data[start:end].replace(old, new)
    data[start:start + 8] = i64(zlib.adler32(data[start + RECORD_HEADER:end - 1]))
    log.write_bytes(data)


def write_history(server, *zxids):
    """Gives the server a snapshot with /old at version 0, and one log that sets the root's data at each zxid."""
    write_snapshot(server, EPOCH_1)
    log = b"ZKLG" + i32(2) + i64(0)
    for version, zxid in enumerate(zxids, 1):
        header = struct.pack("!qiqqi", 1, version, zxid, 0, SET_DATA)  # session, cxid, zxid, time, type
        txn = header + ustring("/") + buffer(b"") + i32(version)
        log += i64(zlib.adler32(txn)) + buffer(txn) + b"B"
    write_file(server, f"log.{zxids[0]:x}", log)
    write_epochs(server, zxids[-1] >> 32)


def write_log_across_a_snap(server):
    """Writes the files that Apache leaves after a SNAP at an epoch change.

    The log continues in the same file. Only the SNAP's snapshot has the write that set /old to version 1.
    """
    write_history(server, EPOCH_1 + 1, EPOCH_1 + 2, EPOCH_2 + 1)
    write_snapshot(server, EPOCH_2, version=1)


def version_of_old(server):
    with connect(server) as c:
        return c.get("/old")[1].version


def znodes_after_start(server):
    if not starts(server):
        same("exit status is an error", server.process.returncode > 0, True)
        return "refuses to start"
    return znodes(server)


@on_both("handover")
def test_corrupt_record_in_the_middle_of_the_log(t):
    server = crashed_server(t)
    log, data, _, end = find_record(server, b"data of n5")
    data[end - 1] ^= 1  # the end-of-record marker
    log.write_bytes(data)
    t.expect("znodes", znodes_after_start(server), zkd="refuses to start", apache=NAMES[:5])


@on_both("handover")
def test_log_that_lost_acknowledged_txns(t):
    server = crashed_server(t)
    log, data, start, _ = find_record(server, b"data of n5")
    log.write_bytes(data[:start])
    t.expect("znodes", znodes_after_start(server), zkd="refuses to start", apache=NAMES[:5])
    if t.kind == "zkd":
        server.ensemble.keys["history.trust.damaged"] = "true"
        same("znodes with history.trust.damaged", znodes_after_start(server), NAMES[:5])


@on_both("own")
def test_log_across_a_snap_with_an_unreadable_snapshot(t):
    server = t.standalone()
    write_log_across_a_snap(server)
    os.truncate(files(server, "snapshot.*")[-1], 100)
    version = version_of_old(server) if starts(server) else "refuses to start"
    t.expect("version of /old", version, zkd="refuses to start", apache=0)
    if t.kind == "zkd":
        assert "gap in the transaction log" in log_of(server), server.last_lines()


@on_both("own")
def test_complete_log_without_digests_and_an_unreadable_snapshot(t):
    # Nothing readable distinguishes these files from those of the previous test.
    server = t.standalone({"digest.enabled": "false"})
    write_history(server, EPOCH_1 + 1, EPOCH_1 + 2, EPOCH_2 + 1)
    write_snapshot(server, EPOCH_2)
    snapshot = files(server, "snapshot.*")[-1]
    os.truncate(snapshot, 100)
    t.expect("starts", starts(server), zkd=False, apache=True)
    if t.kind == "zkd":
        snapshot.unlink()
        assert starts(server), server.last_lines()
    with connect(server) as c:
        same("version of the root", c.get("/")[1].version, 3)


@on_both("own")
def test_log_across_a_snap_on_the_leader(t):
    # The factor allows a DIFF from the log although the snapshot is tiny. With digests, a zkd
    # follower would repair an incomplete DIFF before the test could see it.
    ensemble = t.servers(2, keys={"snapshotSizeFactor": 1000, "digest.enabled": "false"})
    learner, leader = ensemble.servers
    write_history(learner, EPOCH_1 + 1)
    write_log_across_a_snap(leader)
    ensemble.start()
    same("version of /old on the leader", version_of_old(leader), 1)
    t.expect("version of /old on the learner", version_of_old(learner), zkd=1, apache=0)


@on_both("handover")
def test_digest_mismatch_at_startup(t):
    server = crashed_server(t)
    alter_txn(server, b"data of n5", b"DATA OF N5")
    t.expect("znodes", znodes_after_start(server), zkd="refuses to start", apache=NAMES)
    # Apache writes no sync markers. Its digests stop neither server.
    server.kill()
    for marker in files(server, "synced.*"):
        marker.unlink()
    same("znodes if Apache may have written the log", znodes_after_start(server), NAMES)
    if t.kind == "zkd":
        same("mismatches", figure(server, "digest_mismatches_count"), 1)


@on_both("own")
def test_two_servers_on_one_data_directory(t):
    first, second = t.standalone(), t.standalone(name="-second")
    second.data, second.host = first.data, f"{t.run.net.prefix}.8"
    assert starts(first)
    t.expect("the second server starts", starts(second), zkd=False, apache=True)


@on_both("own")
def test_default_snapshot_interval(t):
    server = t.standalone({"forceSync": "no"})
    assert starts(server)
    c = connect(server)
    c.made("/n")
    for n in range(2800):  # small enough for the 500 transactions that Apache keeps in its heap
        c.set("/n", i64(n) * 6250)
    if t.kind == "zkd":
        eventually("a snapshot is taken", lambda: len(files(server, "snapshot.*")) > 1)
    t.expect("a log of 140 MB is replaced", len(files(server, "log.*")) > 1, zkd=True, apache=False)
    server.kill()
    server.kind = "apache"
    assert starts(server)
    same("the last value on Apache", connect(server).get("/n")[0][:8], i64(2799))


@on_both("own")
def test_snapshot_directory_fails(t):
    server = t.standalone({"snapCount": 20})
    os.mkdir(f"{server.dir}/logs")
    server.extra_lines = [f"dataLogDir={server.dir}/logs"]
    assert starts(server)
    shutil.move(f"{server.data}/version-2", f"{server.dir}/moved")
    c = connect(server)
    for n in range(40):
        outcome(c.made, f"/n{n}")
    if t.kind == "zkd":
        eventually("the failure is counted", lambda: figure(server, "snapshot_error_count"))
        c.made("/after")
    else:
        eventually("the server exits", lambda: not server.alive())
        same("exit status", server.process.returncode, 10)


@on_both("ensemble")
def test_digest_mismatch_on_a_follower(t):
    follower = t.ensemble.followers()[0]
    with connect(follower) as c:
        c.made(t.path, b"the right data")
    t.ensemble.await_logs()
    eventually("the follower has logged it", lambda: any(b"the right data" in f.read_bytes() for f in files(follower, "log.*")))
    follower.kill()
    alter_txn(follower, b"the right data", b"the wrong data")
    assert starts(follower)
    with connect(follower) as c:
        t.expect("the follower returns", c.get(t.path)[0], zkd=b"the right data", apache=b"the wrong data")
        c.delete(t.path)


@on_both("ensemble")
def test_crash_before_the_epoch_is_written(t):
    follower = t.ensemble.followers()[0]
    with connect(follower) as c:
        c.made(t.path)
    eventually("the follower has logged it", lambda: follower.last_txn()[0] >= c.zxid)
    follower.kill()
    (epoch_file,) = files(follower, "currentEpoch")
    epoch = epoch_file.read_text()
    epoch_file.write_text(str(int(epoch) - 1))
    is_serving = starts(follower)
    if not is_serving:
        epoch_file.write_text(epoch)
        assert "is older than the last zxid" in log_of(follower)
    t.expect("the follower rejoins", is_serving, zkd=True, apache=False)


@on_both("own")
def test_database_lost_but_epochs_left(t):
    ensemble = t.servers(3)
    write_epochs(ensemble[1], 5)
    ensemble[1].start()
    ensemble[2].start()
    if t.kind == "zkd":
        wait_for_log(ensemble[1], "data state: incomplete (no-database)")
    else:
        ensemble[1].wait_mode("leader")


@on_both("handover")
def test_empty_epoch_file(t):
    server = t.servers(1, keys={"standaloneEnabled": "false"})[1]
    server.kind = "zkd"  # writes the same epoch files as Apache, and saves starting a JVM
    assert starts(server)
    connect(server).made("/kept")
    server.stop()
    write_file(server, "acceptedEpoch", b"")
    server.kind = t.kind
    t.expect("znodes", znodes_after_start(server), zkd=["kept"], apache="refuses to start")


@on_both("own")
def test_interrupted_restore(t):
    server = t.standalone()
    write_file(server, "copy.incomplete", b"")
    t.expect("znodes", znodes_after_start(server), zkd="refuses to start", apache=[])
