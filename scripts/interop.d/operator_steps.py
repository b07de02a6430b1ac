"""The procedures of which `operator_sequences` composes a sequence.

A procedure uses only what an operator of Apache ZooKeeper knows: `log.*`, `snapshot.*`, `myid` and
whole directories. Its random choices never depend on the servers, so that a seed means the same
for every implementation.
"""

import contextlib
import os
import shutil
import signal
import time
from pathlib import Path

from operator_site import Site
from servers import Server

DAY_S = 86400
KINDS = ("log", "snapshot")
SELECTIONS = ("newest files", "data files", "version-2", "volume")


def newest_first(server: Server, kind: str) -> list[Path]:
    """Lists the logs or the snapshots as `ls -t` does."""
    found = []
    for path in Path(server.dir).glob(f"data*/version-2/{kind}.*"):
        with contextlib.suppress(FileNotFoundError):
            found.append((path.stat().st_mtime_ns, len(path.name), path))
    return [path for _, _, path in sorted(found, reverse=True)]


def select(server: Server, selection: str) -> list[Path]:
    if selection in KINDS:
        return newest_first(server, selection)
    if selection.endswith("files"):
        count = 1 if selection == "newest files" else None
        return [path for kind in KINDS for path in newest_first(server, kind)[:count]]
    pattern = "data*/**/*" if selection == "volume" else "data*/version-2/*"
    return [path for path in Path(server.dir).glob(pattern) if path.is_file()]


def delete(server: Server, selection: str) -> None:
    if selection == "volume":
        for volume in Path(server.dir).glob("data*"):
            shutil.rmtree(volume)
            volume.mkdir()
    for path in select(server, selection):
        path.unlink()


def back_up(site: Site, server: Server, selection: str) -> Path:
    backup = site.new_directory()
    for path in select(server, selection):
        copy = backup / path.relative_to(server.dir)
        copy.parent.mkdir(parents=True, exist_ok=True)
        with contextlib.suppress(FileNotFoundError):
            shutil.copy2(path, copy)
    return backup


def put_back(backup: Path, server: Server, cleared: str) -> None:
    """Replaces the `cleared` files with the backup. The next start corrects `myid`."""
    delete(server, cleared)
    shutil.copytree(backup, server.dir, dirs_exist_ok=True)


def choose_copy(site: Site) -> tuple[str, str]:
    """Returns which files are copied, and which are deleted at the destination before."""
    copied = site.choose("copy", *SELECTIONS)
    return copied, site.choose("after deleting", *SELECTIONS[max(1, SELECTIONS.index(copied)) :])


def stop(site: Site, servers: list[Server]) -> None:
    site.stop(servers, signal.Signals[site.choose("stop with", "SIGTERM", "SIGKILL")])


def choose_running_or_stopped(site: Site) -> list[Server]:
    servers = site.choose_servers("leader", "follower", "all")
    if site.choose("while", "running", "stopped") == "stopped":
        stop(site, servers)
    return servers


def restart(site: Site) -> None:
    servers = site.choose_servers("leader", "follower", "all")
    for _ in range(site.choose("times", 1, 1, 2, 4)):
        stop(site, servers)
        site.resume()


def purge_by_count(site: Site) -> None:
    restart(site)
    count = site.choose("keep", 1, 2, 3, 3)
    for server in choose_running_or_stopped(site):
        for kind in KINDS:
            for path in newest_first(server, kind)[count:]:
                path.unlink(missing_ok=True)


def purge_by_age(site: Site) -> None:
    for server in site.servers:
        for path in select(server, "volume"):
            with contextlib.suppress(FileNotFoundError):
                os.utime(path, (path.stat().st_mtime - 10 * DAY_S,) * 2)
    if site.choose("then", "restart", "restart", "write") == "restart":
        restart(site)
    else:
        site.resume()
    selection = site.choose("old", "data files", "version-2")
    for server in choose_running_or_stopped(site):
        for path in select(server, selection):
            with contextlib.suppress(FileNotFoundError):
                if path.stat().st_mtime < time.time() - 7 * DAY_S:
                    path.unlink()


def restore_all(site: Site) -> None:
    """Restores every server, from its own backup or from that of one server."""
    copied, cleared = choose_copy(site)
    sources = choose_running_or_stopped(site)
    backups, saved = [back_up(site, server, copied) for server in sources], dict(site.expected)
    site.resume()
    if site.choose("restart in between", False, True):
        restart(site)
    stop(site, site.servers)
    for index, server in enumerate(site.servers):
        put_back(backups[index % len(backups)], server, cleared)
    site.expected = saved


def wipe_all(site: Site) -> None:
    selection = site.choose("delete", *SELECTIONS[1:])
    stop(site, site.servers)
    for server in site.servers:
        delete(server, selection)
    site.expected = {}


def take_down(site: Site, servers: list[Server]) -> None:
    """Stops the servers whose files are about to be replaced, and perhaps the others too."""
    site.with_latest_data = [server for server in site.servers if server not in servers]
    stop(site, site.servers if site.choose("others", "run", "stop") == "stop" else servers)


def wipe(site: Site) -> None:
    servers = site.choose_servers("leader", "follower", "follower", "both followers")
    selection = site.choose("delete", *KINDS, *SELECTIONS) if len(servers) == 1 else "version-2"
    take_down(site, servers)
    for server in servers:
        delete(server, selection)


def restore_one(site: Site) -> None:
    """Gives one server an earlier copy of its own files, or of another server's."""
    copied, cleared = choose_copy(site)
    backup = back_up(site, site.choose_servers("leader", "follower")[0], copied)
    if site.choose("restart in between", False, True):
        restart(site)
    servers = site.choose_servers("leader", "follower")
    take_down(site, servers)
    put_back(backup, servers[0], cleared)


def swap_volumes(site: Site) -> None:
    pair = site.choose_servers("leader") + site.choose_servers("follower")
    stop(site, pair)
    one, other = (Path(server.dir) for server in pair)
    for volume in list(one.glob("data*")):
        spare = volume.rename(one / "spare")
        (other / volume.name).rename(volume)
        spare.rename(other / volume.name)


def renumber(site: Site) -> None:
    stop(site, site.servers)
    ids = site.choose("ids", (2, 3, 1), (3, 2, 1), (1, 2, 4), (11, 12, 13))
    for server, sid in zip(site.servers, ids, strict=True):
        server.sid = sid


def run_survivor_alone(site: Site) -> None:
    """Runs one member standalone, with writes, and then returns it to the ensemble."""
    survivor = site.choose_servers("leader", "follower")
    stop(site, site.servers)
    site.use(survivor)
    site.resume()
    grow(site)


def grow(site: Site) -> None:
    """Turns a standalone server into an ensemble."""
    first = site.servers[0]
    stop(site, [first])
    site.use(site.ensemble.servers)
    site.with_latest_data = [first]
    others = [server for server in site.servers if server is not first]
    preparation = site.choose("others", "start last", "start first", "get a copy")
    if preparation == "start first":
        for server in others:
            server.start()
        # The others may be unable to elect a leader alone.
        site.await_serving(others)
    elif preparation == "get a copy":
        copied, cleared = choose_copy(site)
        backup = back_up(site, first, copied)
        for server in others:
            put_back(backup, server, cleared)


def restart_all(site: Site) -> None:
    """Ends every sequence, because a running server does not miss its deleted files."""
    stop(site, site.servers)


FOR_ANY = [restart, wipe_all] + [purge_by_count, purge_by_age, restore_all] * 3
FOR_STANDALONE = [*FOR_ANY, grow]
FOR_ENSEMBLE = [*FOR_ANY, swap_volumes, run_survivor_alone] + [wipe, restore_one, renumber] * 2
