"""Entry: picks the ensembles for the chosen kind of server, runs every test on them."""

import argparse
import contextlib
import logging
import os
import shutil
import signal
import sys
import tempfile

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))

import apache_cases  # noqa: E402
import class_archive  # noqa: E402
import servers  # noqa: E402
from concurrent_groups import run_groups  # noqa: E402
from harness import MissingError, Run, registered  # noqa: E402
from servers import Ensemble  # noqa: E402

import test_nodes  # noqa: E402,F401
import test_watches  # noqa: E402,F401
import test_acls  # noqa: E402,F401
import test_sessions  # noqa: E402,F401
import test_failover  # noqa: E402,F401
import test_zkcli  # noqa: E402,F401
import test_scripts  # noqa: E402,F401
import test_start_scripts  # noqa: E402,F401
import test_kazoo  # noqa: E402,F401
import test_bench  # noqa: E402,F401
import test_curator  # noqa: E402,F401
import test_settings  # noqa: E402
import test_resumed_close  # noqa: E402,F401
import test_sasl  # noqa: E402
import test_sync  # noqa: E402,F401
import test_twins  # noqa: E402,F401
import test_startup  # noqa: E402,F401
import test_directories  # noqa: E402,F401
import test_operators  # noqa: E402,F401
import test_history  # noqa: E402,F401
import test_lab  # noqa: E402,F401
import test_tls  # noqa: E402,F401
import test_tls_matrix  # noqa: E402,F401
import test_tls_stores  # noqa: E402,F401
import test_protection  # noqa: E402,F401
import test_quorum_auth  # noqa: E402,F401
import test_kerberos  # noqa: E402
import test_monitors  # noqa: E402,F401
import test_admin  # noqa: E402
import test_value_types  # noqa: E402,F401
import test_members  # noqa: E402,F401
import test_modes  # noqa: E402,F401
import test_leadership  # noqa: E402,F401
import test_keeper  # noqa: E402,F401
import test_wire  # noqa: E402,F401
import test_leases  # noqa: E402
import test_differences  # noqa: E402
import test_differences_requests  # noqa: E402,F401
import test_differences_settings  # noqa: E402,F401
import test_differences_storage  # noqa: E402,F401
import test_differences_ensemble  # noqa: E402,F401
import test_differences_membership  # noqa: E402,F401


# Small enough that logs roll, snapshots are taken and a learner left behind needs one.
SMALL = {"snapshotSizeFactor": -1, "snapCount": 400, "maxSessionTimeout": 120000}
LONG_SESSIONS = {"maxSessionTimeout": 30000}


def of_one_kind(kind):
    return {
        "single": lambda run: Ensemble(run, "single", [kind], standalone=True),
        "settings": lambda run: Ensemble(run, "settings", [kind], keys=test_settings.KEYS, standalone=True),
        "sasl": lambda run: test_sasl.with_users(Ensemble(run, "sasl", [kind], keys=test_sasl.KEYS, standalone=True)),
        "kerberos": lambda run: test_kerberos.with_tickets(Ensemble(run, "kerberos", [kind], keys=test_kerberos.KEYS, standalone=True)),
        "quorum": lambda run: Ensemble(run, "quorum", [kind] * 4, observers=(4,)),
        "five": lambda run: Ensemble(run, "five", [kind] * 5, keys={"snapCount": 200, "syncLimit": 6}),
        "three": lambda run: Ensemble(run, "three", [kind] * 3, keys=SMALL),
        "scripts": lambda run: None,
        "twins": lambda run: None,
        "members": lambda run: None,
        "modes": lambda run: None,
        "directories": lambda run: None,
    }


MIXED = {
    "mixed-members": lambda run: None,
    "mixed-modes": lambda run: None,
    "mixed-keeper": lambda run: None,
    "mixed-leadership": lambda run: Ensemble(run, "mixed-leadership", ["zkd", "zkd", "zkd", "zkd", "apache"], keys=LONG_SESSIONS),
    "mixed-apache": lambda run: Ensemble(run, "mixed-apache", ["apache", "apache", "zkd"], keys=SMALL),
    "mixed-zkd": lambda run: Ensemble(run, "mixed-zkd", ["zkd", "zkd", "apache"], keys=SMALL, release=servers.NEWEST_RELEASE),
}


def main():
    parser = argparse.ArgumentParser(prog="interop", description="Drives zkd, Apache ZooKeeper, or both in one ensemble, with real clients.")
    parser.add_argument("--server", choices=("zkd", "apache", "mixed", "all"), default="zkd", help="whose servers (default: zkd)")
    parser.add_argument("--zkd", default=os.environ.get("ZKD"), help="the zkd binary (default: the one scripts/interop builds)")
    parser.add_argument("--list", action="store_true", help="list the tests and stop")
    parser.add_argument("--record", action="store_true", help="write what zkCli prints against Apache into zkcli.expected")
    parser.add_argument("--jobs", type=int, default=1, metavar="N", help="run N groups of tests at a time (default: 1)")
    parser.add_argument("--group", help="run only the group with exactly this name")
    parser.add_argument("--skip-unchanged", action="store_true", help="omit the groups that run only Apache, if they have passed here with the same files and jars")
    parser.add_argument("only", nargs="*", help="run only the tests whose group/name contains one of these")
    args = parser.parse_args()
    if args.jobs < 1:
        parser.error("--jobs must be at least 1")
    args.zkd = args.zkd and os.path.abspath(args.zkd)
    logging.basicConfig(level=logging.CRITICAL)
    makers = {}
    if args.server == "mixed":
        makers = MIXED
    else:
        kind = args.server.replace("all", "zkd")
        makers = of_one_kind(kind) | test_differences.groups(("zkd", "apache") if kind == "zkd" else ("apache",))
        if test_admin.has_admin_server(kind):
            makers["admin"] = lambda run: Ensemble(run, "admin", [kind] * 3, keys=test_admin.KEYS)
        if kind == "zkd":
            makers |= test_leases.GROUPS
            makers["startup"] = lambda run: None
            makers["operators"] = lambda run: None
            makers["history"] = lambda run: None
            makers["lab"] = lambda run: None
            makers["wire"] = lambda run: None
            makers["oracle"] = lambda run: None
            makers["leadership"] = lambda run: Ensemble(run, "leadership", [kind] * 5, keys=LONG_SESSIONS)
            makers["tls"] = lambda run: None
            makers["newest"] = lambda run: None
            makers["quorum-auth"] = lambda run: None
            makers["kerberos-faults"] = lambda run: None
            makers["monitors"] = lambda run: None
            makers["value-types"] = lambda run: None
            makers |= MIXED
            if unselected := {group for group, _ in registered()} - makers.keys():
                sys.exit(f"no ensemble runs the tests of the group {min(unselected)}; add it to {__file__}")
            if os.environ.get("APACHE") and tuple(map(int, servers.apache_version().split(".")[:2])) < (3, 10):
                del makers["newest"]
                if not args.group:
                    print("skipped: the group newest needs Apache ZooKeeper 3.10 or newer", file=sys.stderr)
            if os.environ.get("APACHE"):
                del makers["value-types"]
                if not args.group:
                    print("skipped: the group value-types needs the pinned Apache ZooKeeper", file=sys.stderr)
        if args.server == "all" or os.environ.get("APACHE"):
            if not servers.is_apache_38():
                test_tls_matrix.KINDS.append("apache")
            elif not args.group:
                print("skipped: the TLS matrix against Apache ZooKeeper needs 3.9.6 or newer", file=sys.stderr)
    omitted = []
    if args.group:
        if args.group not in makers:
            parser.error(f"unknown group {args.group!r}; --list shows the groups")
        makers = {args.group: makers[args.group]}
        if apache_cases.is_apache_only(args.group):
            args.zkd = os.path.abspath("no-zkd-in-an-apache-only-group")
    elif args.skip_unchanged:
        for group in [g for g in makers if apache_cases.is_apache_only(g) and apache_cases.record_of(g).exists()]:
            print(f"skipped: {group} runs only Apache ZooKeeper, and has passed here with the same files and jars", flush=True)
            omitted.append(group)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    directory = tempfile.mkdtemp(prefix="zkd-interop-")
    run = Run(args.server.replace("all", "zkd"), servers.Net(), directory, args.zkd, args.only, makers)
    run.skipped = sum(test[0] in omitted for test in run.selected())
    for group in omitted:
        del makers[group]
    run.record = args.record
    if args.list:
        for group, _, name, _ in run.selected():
            print(f"{group}/{name}")
        os.rmdir(directory)
        return 0
    if not args.group:
        newer = "" if os.environ.get("APACHE") else f" ({servers.downloads.ZOOKEEPER_VERSIONS[servers.NEWEST_RELEASE]} in mixed-zkd and newest)"
        print(f"Apache ZooKeeper {servers.apache_version()}{newer}; the TLS matrix runs against {' and '.join(test_tls_matrix.KINDS)}", flush=True)
    if args.jobs > 1 and not args.group:
        try:
            with contextlib.suppress(MissingError):
                class_archive.create(run)
            return run_groups(list(dict.fromkeys(test[0] for test in run.selected())), args.jobs, sys.argv[1:], run.skipped)
        finally:
            shutil.rmtree(directory)
    try:
        skipped = run.skipped
        code = run.run()
        if code == 0 and not args.only and run.skipped == skipped:
            for group in filter(apache_cases.is_apache_only, makers):
                apache_cases.record_pass(group)
        is_part_of_a_run = args.group and args.jobs > 1
        return code if run.passed or is_part_of_a_run else 1
    finally:
        servers.end_all()


if __name__ == "__main__":
    sys.exit(main())
