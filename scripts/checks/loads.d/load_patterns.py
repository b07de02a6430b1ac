"""The patterns of which a load consists. Each draws its sizes, and works below its own znode."""

import asyncio
import math
import random
import ssl
from collections.abc import Callable

import wire
from load_client import (
    Client,
    Request,
    create,
    event,
    get_children,
    get_data,
    in_multis,
    multi,
    set_data,
)
from wire import i32, i64, ustring

# Even the larger variant of a load must stay below jute.maxbuffer.
VALUE_MAX = 900_000


class Load:
    """The random choices and the clients of one pattern."""

    def __init__(
        self, seed: str, scale: float, memory: int, host: str, tls: ssl.SSLContext | None
    ) -> None:
        self.random, self.scale, self.host, self.tls = random.Random(seed), scale, host, tls
        # The data must fit, but copying it for each client must not.
        self.data_max, self.traffic_max = memory // 8, memory * 2
        self.tls_clients_max = memory // (128 << 10)
        self.slow_share = self.random.choice([0, 0.1, 1])
        self.clients: list[Client] = []
        self.choices: dict[str, object] = {"slow": self.slow_share}

    def draw(self, fits: Callable[..., bool], **ranges: tuple[int, int]) -> list[int]:
        """Draws log-uniform sizes that `fits` accepts, preferring heavy loads, and scales them."""
        if self.tls:
            # The TLS sessions must fit, like the data.
            most = min(ranges["clients"][1], self.tls_clients_max)
            ranges["clients"] = (min(ranges["clients"][0], most // 2), most)
        found: list[list[float]] = []
        candidates = self.random.choice([5, 100, 100])
        while len(found) < candidates:
            sizes = [low * (high / low) ** self.random.random() for low, high in ranges.values()]
            found += [sizes] * fits(*sizes)
        sizes = max(found, key=math.prod)
        # Only one size grows, so that the load grows by that factor and not by a power of it.
        sizes[self.random.choice([n for n, size in enumerate(sizes) if size >= 10])] *= self.scale
        self.choices.update(zip(ranges, map(int, sizes), strict=True))
        return [int(size) for size in sizes]

    def choose(self, name: str, *options: str) -> str:
        self.choices[name] = choice = self.random.choice(options)
        return choice

    async def connect(self, count: int) -> list[Client]:
        clients = [Client(self.host, self.tls, n < count * self.slow_share) for n in range(count)]
        self.clients += clients
        for at in range(0, count, 40):
            await asyncio.gather(*(client.connect() for client in clients[at : at + 40]))
        return clients

    async def fill(self, root: str, names: list[str], value: bytes = b"") -> Client:
        """Creates `root` with these children, and returns the client that did."""
        (client,) = await self.connect(1)
        await client.call(
            [create(root), *in_multis([create(f"{root}/{it}", value) for it in names])]
        )
        return client


def make_names(count: int, length: int) -> list[str]:
    return [f"{n:05}".ljust(length, "x") for n in range(count)]


def add_watch(path: str, is_recursive: bool) -> Request:
    return Request(wire.ADD_WATCH, ustring(path) + i32(is_recursive))


async def herd(load: Load, root: str) -> None:
    """A value or a list changes, and all its watchers read it."""
    is_list = load.choose("read", "data", "list", "list") == "list"
    is_persistent = load.choose("watch", "once", "persistent") == "persistent"
    count, children, length = load.draw(
        lambda count, n, length: n * length < min(VALUE_MAX, load.traffic_max / count),
        clients=(10, 1200),
        children=(10, 10_000),
        name=(5, 2000),
    )
    names, value = make_names(children, length), b"v" * (children * length)
    writer, watchers = await load.fill(root, names[:1]), await load.connect(count)
    if is_list:
        watch, read = get_children(root, names[:1], True), get_children(root, names)
        writes = in_multis([create(f"{root}/{it}") for it in names[1:]])
        events = [event(wire.CHILDREN, root)] * (children - 1 if is_persistent else 1)
    else:
        watch, read = get_data(root, b"", True), get_data(root, value)
        writes, events = [set_data(root, value)], [event(wire.CHANGED, root)]
    if is_persistent:
        watch = add_watch(root, False)
        # All but the last change precede the watches.
        if is_list:
            await writer.call(in_multis([create(f"{root}/{it}") for it in names[1:-1]]))
            writes, events = [create(f"{root}/{names[-1]}")], events[:1]
    await asyncio.gather(*(it.call([watch]) for it in watchers))
    await writer.call(writes)
    await asyncio.gather(*(it.expect_events(events) for it in watchers))
    await asyncio.gather(*(it.call([read]) for it in watchers))


async def bulk_delete(load: Load, root: str) -> None:
    """A subtree is deleted under recursive and persistent watches."""
    count, children, length, batch = load.draw(
        lambda count, n, length, _: (
            count * n < 200_000 and n * length < min(load.data_max, load.traffic_max / count)
        ),
        clients=(2, 600),
        children=(100, 5000),
        name=(5, 4000),
        multi=(1, 1000),
    )
    names = make_names(children, length)
    writer, watchers = await load.fill(root, names), await load.connect(count)
    deleted = [event(wire.DELETED, f"{root}/{it}") for it in names]
    changed = [event(wire.CHILDREN, root)] * children
    step = 5 if load.choose("watch", "recursive", "mixed") == "mixed" else count + 1
    is_recursive = {it: n % step != 0 for n, it in enumerate(watchers, 1)}
    await asyncio.gather(*(it.call([add_watch(root, is_recursive[it])]) for it in watchers))
    deletes = [Request(wire.DELETE, ustring(f"{root}/{it}") + i32(-1)) for it in names]
    await asyncio.gather(
        writer.call(in_multis(deletes, batch), 1000),
        *(it.expect_events(deleted if is_recursive[it] else changed) for it in watchers),
    )


async def reconnect(load: Load, root: str) -> None:
    """All clients move their sessions at once, and re-register watches, of which some have fired."""
    count, watches, length = load.draw(
        lambda count, n, length: (
            count * n < 100_000 and n * length < min(VALUE_MAX, load.traffic_max / count / 2)
        ),
        clients=(10, 800),
        watches=(10, 5000),
        name=(5, 4000),
    )
    names = make_names(watches, length)
    kept = watches if load.choose("missed", "none", "half") == "none" else watches // 2
    writer, clients = await load.fill(root, names[:kept]), await load.connect(count)
    paths = [f"{root}/{it}" for it in names]
    request = Request(wire.SET_WATCHES, i64(writer.zxid) + wire.vector(paths, ustring) + bytes(8))
    missed = [event(wire.DELETED, path) for path in paths[kept:]]

    async def restore(client: Client) -> None:
        client.send([request])
        await client.expect_events(missed)
        await client.expect_response(request)

    for client in clients:
        client.writer.transport.abort()
        await client.connect()
    await asyncio.gather(*map(restore, clients))
    await writer.call([set_data(paths[kept - 1], b"")])
    await asyncio.gather(
        *(it.expect_events([event(wire.CHANGED, paths[kept - 1])]) for it in clients)
    )


async def pipeline(load: Load, root: str) -> None:
    """Clients pipeline writes and reads. Each read must show exactly the write before it."""
    count, size, children, length, depth = load.draw(
        lambda count, size, n, length, depth: (
            count * depth < 3000
            and count * (size + depth * length) + n * length < load.data_max
            and count * depth * (2 * size + (n + depth) * length) < load.traffic_max / 2
        ),
        clients=(1, 300),
        value=(10, VALUE_MAX),
        children=(10, 10_000),
        name=(5, 2000),
        depth=(1, 300),
    )
    kinds = load.choices["mix"] = load.random.sample(
        ["set", "list", "grow", "sync"], load.random.randint(1, 4)
    )
    names = make_names(children, length)
    await load.fill(root, names)
    listing = get_children(root, names)

    async def run(client: Client, own: str) -> None:
        requests, grown = [create(own)], make_names(depth, length)
        for n in range(depth):
            kind, value = kinds[n % len(kinds)], bytes([n % 256]) * size
            if kind == "set":
                requests += [set_data(own, value), get_data(own, value)]
            elif kind == "grow":
                so_far = grown[n % len(kinds) : n + 1 : len(kinds)]
                requests += [create(f"{own}/{grown[n]}"), get_children(own, so_far)]
            else:
                requests += [
                    set_data(own, b"") if kind == "list" else Request(wire.SYNC, ustring(own)),
                    listing,
                ]
        await client.call(requests, len(requests))

    await asyncio.gather(
        *(run(it, f"{root}-{n}") for n, it in enumerate(await load.connect(count)))
    )


async def batch_read(load: Load, root: str) -> None:
    """Clients read many znodes, one by one or in a multiRead, beside others that never read."""
    count, children, size, stalled = load.draw(
        lambda count, n, size, stalled: (
            (count + stalled) * n < 100_000
            and n * size < min(load.data_max, load.traffic_max / count)
        ),
        clients=(1, 400),
        children=(2, 3000),
        value=(10, VALUE_MAX),
        stalled=(1, 20),
    )
    names, value = make_names(children, 5), b"v" * size
    writer = await load.fill(root, names, value)
    reads = [get_data(f"{root}/{it}", value) for it in names]
    if load.choose("read", "single", "multi") == "multi" or count * children > 20_000:
        reads = [multi(reads, wire.MULTI_READ)]
    # Each stalled client keeps an outdated version in memory.
    for client in await load.connect(stalled):
        client.send(reads)
        await writer.call([set_data(f"{root}/{names[-1]}", value)])
    await asyncio.gather(*(it.call(reads, children) for it in await load.connect(count)))


async def upload(load: Load, root: str) -> None:
    """All clients write one znode at once and read it back, so that each reads another version."""
    count, size, depth = load.draw(
        lambda count, size, depth: (
            count * depth < 3000 and count * size * depth < load.traffic_max / 2
        ),
        clients=(10, 600),
        value=(1000, VALUE_MAX),
        depth=(1, 6),
    )
    value = b"v" * size
    await load.fill(root, ["value"], value)
    requests = [set_data(f"{root}/value", value), get_data(f"{root}/value", value)] * depth
    await asyncio.gather(*(it.call(requests, len(requests)) for it in await load.connect(count)))


async def many_writers(load: Load, root: str) -> None:
    """Thousands of clients pipeline writes that would not fit into memory together."""
    count, size, depth = load.draw(
        lambda count, size, depth: count * size * depth < load.traffic_max / 2,
        clients=(1500, 2500),
        value=(500, 20_000),
        depth=(2, 4),
    )
    await load.fill(root, ["value"])
    requests = [set_data(f"{root}/value", b"v" * size)] * depth
    await asyncio.gather(*(it.call(requests, depth) for it in await load.connect(count)))


async def lagging_watchers(load: Load, root: str) -> None:
    """Clients that are megabytes behind their events read and write. The writes must not wait."""
    count, changes, length, size = load.draw(
        lambda count, n, length, size: (
            count * n < 100_000
            and 1 << 20 < n * length < min(load.data_max, load.traffic_max / count) / 2
            and count * size < load.data_max / 4
        ),
        clients=(1, 100),
        changes=(300, 20_000),
        name=(100, 4000),
        value=(10, 200_000),
    )
    names, value, done = make_names(1, length), b"v" * size, f"{root}-done"
    writer, watchers = await load.fill(root, names), await load.connect(count)
    path = f"{root}/{names[0]}"
    await writer.call([create(done, value), add_watch(done, False)])
    await asyncio.gather(*(it.call([add_watch(root, True)]) for it in watchers))
    await writer.call(in_multis([set_data(path, b"")] * changes))
    requests = [[get_data(done, value), create(f"{done}/{n}")] for n in range(count)]
    for watcher, own in zip(watchers, requests, strict=True):
        watcher.send(own)
    await writer.expect_events([event(wire.CHILDREN, done)] * count)

    async def catch_up(watcher: Client, own: list[Request]) -> None:
        await watcher.expect_events([event(wire.CHANGED, path)] * changes)
        for request in own:
            await watcher.expect_response(request)

    await asyncio.gather(*map(catch_up, watchers, requests))


PATTERNS = [
    herd,
    upload,
    bulk_delete,
    reconnect,
    pipeline,
    batch_read,
    many_writers,
    lagging_watchers,
]
