#!/usr/bin/env python3
"""Times a cluster of six nodes whose bus has a long round trip: it forms, fails over, moves a third of its
slots, and adds a node. Needs redis-cli.

Every connection of the bus passes a relay in this process. The relay delays each direction by half of the
round trip, and a new connection by a whole one, as TCP's handshake would. It loses nothing and has no limit
of bandwidth. Clients and tools reach the nodes directly.
"""
import argparse, asyncio, binascii, os, signal, socket, subprocess, tempfile, threading, time

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--binary", required=True)
parser.add_argument("--round-trip", type=float, default=30, metavar="MS")
parser.add_argument("--keys", type=int, default=100_000, help="of 100 bytes, in the slots that move")
parser.add_argument("--port", type=int, default=7400, help="the first of seven")
options = parser.parse_args()
ONE_WAY_S = options.round_trip / 2000
BUS, RELAY = 10_000, 10_010
loop, relays, nodes = asyncio.new_event_loop(), {}, {}


async def forward(reader, writer):
    on_the_way = asyncio.Queue()

    async def deliver():
        while True:
            due, data = await on_the_way.get()
            await asyncio.sleep(due - loop.time())
            if not data or writer.is_closing():
                return writer.close()
            writer.write(data)

    delivering, data = asyncio.create_task(deliver()), True
    while data:
        try:
            data = await reader.read(1 << 16)
        except OSError:
            data = b""
        on_the_way.put_nowait((loop.time() + ONE_WAY_S, data))
    await delivering


async def open_relay(port):
    async def accept(reader, writer):
        await asyncio.sleep(2 * ONE_WAY_S)
        try:
            far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port + BUS)
        except OSError:
            return writer.close()
        await asyncio.gather(forward(reader, far_writer), forward(far_reader, writer))

    relays[port] = await asyncio.start_server(accept, "127.0.0.1", port + RELAY)


def ask(port, line):
    try:
        with socket.create_connection(("127.0.0.1", port), 10) as connection:
            connection.sendall(line.encode() + b"\r\n")
            replies = connection.makefile("rb")
            head = replies.readline().decode().strip()
            return replies.read(int(head[1:])).decode() if head[:1] == "$" and head != "$-1" else head
    except OSError as error:
        return f"-{error}"


def wait_until(is_so):
    deadline = time.monotonic() + 600
    while not is_so():
        assert time.monotonic() < deadline, "waited in vain"
        time.sleep(0.02)


def run(*words, **more):
    done = subprocess.run(list(map(str, words)), capture_output=True, **more)
    assert done.returncode == 0, done.stdout[-2000:] + done.stderr


def start(port):
    os.makedirs(f"{directory}/{port}", exist_ok=True)
    nodes[port] = subprocess.Popen(
        [options.binary, "server", "--port", str(port), "--dir", f"{directory}/{port}", "--bind", "127.0.0.1"]
        + ["--cluster-enabled", "yes", "--cluster-announce-bus-port", str(port + RELAY)]
        + ["--cluster-zone", f"m{port % 3}", "--cluster-rebalance-masters", "no", "--wal-segment-size", "8mb"]
        + ["--logfile", f"{directory}/{port}.log"]
    )
    asyncio.run_coroutine_threadsafe(open_relay(port), loop).result()
    wait_until(lambda: nodes[port].poll() is not None or ask(port, "PING") == "+PONG")
    assert nodes[port].poll() is None, f"the node on port {port} does not start"


def timed(what, work):
    began = time.monotonic()
    work()
    print(f"{time.monotonic() - began:6.1f} s  {what}", flush=True)


def wait_until_in_sync():
    in_sync = lambda: sum(ask(port, "INFO replication").count("in_sync=1") for port in nodes)
    wait_until(lambda: in_sync() == 3 and all("fail" not in ask(port, "CLUSTER NODES") for port in nodes))
    time.sleep(5)  # The voters may still change.


def master_of(key):
    return next(port for port in nodes if ask(port, f"EXISTS {key}")[0] == ":")


def fail_over(what, leads, is_killed):
    """Kills or stops a master that leads the metadata group, or one that does not."""
    info = ask(options.port, "CLUSTER INFO")
    is_leader = lambda port: "cluster_metadata_leader:" + ask(port, "CLUSTER MYID") in info
    key = next((key for key in "abc" if is_leader(master_of(key)) == leads), None)
    if key is None:
        return print(f"     -    {what}: there is no such master")
    victim = master_of(key)
    replica = next(port for port in nodes if f"master_port:{victim}" in ask(port, "INFO replication"))
    if is_killed:
        loop.call_soon_threadsafe(relays[victim].close)
    nodes[victim].send_signal(signal.SIGKILL if is_killed else signal.SIGSTOP)
    timed(what, lambda: wait_until(lambda: ask(replica, f"SET {key} 1") == "+OK"))
    if is_killed:
        nodes[victim].wait()
        start(victim)
    nodes[victim].send_signal(signal.SIGCONT)
    wait_until_in_sync()


def reshard():
    """Moves the slots of the first master to the second one, and some of them back."""
    source, target = master_of("b"), master_of("c")
    names = (b"key:%d" % number for number in range(4 * options.keys))
    keys = [key for key in names if binascii.crc_hqx(key, 0) % 16384 <= 5460][: options.keys]
    run("redis-cli", "-p", source, "--pipe", input=b"".join(b"SET %s %s\r\n" % (key, b"x" * 100) for key in keys))
    ids = {port: ask(port, "CLUSTER MYID") for port in (source, target)}

    def wait_for_slots(port, slots):
        own = lambda: next(line for line in ask(port, "CLUSTER NODES").splitlines() if "myself" in line)
        wait_until(lambda: own().split()[8:] == [slots])

    def migrate():
        assert ask(source, f"CLUSTER MIGRATESLOTS SLOTSRANGE 0 5460 NODE {ids[target]}") == "+OK"
        wait_for_slots(target, "0-10922")

    def move_back():
        between = ["--cluster-from", ids[target], "--cluster-to", ids[source], "--cluster-slots", 100]
        run("redis-cli", "--cluster", "reshard", f"127.0.0.1:{target}", *between, "--cluster-yes")
        wait_for_slots(source, "0-99")

    timed("CLUSTER MIGRATESLOTS of 5,461 slots", migrate)
    time.sleep(5)
    timed("redis-cli --cluster reshard of 100 slots", move_back)
    assert sum(int(ask(port, "DBSIZE")[1:]) for port in ids) >= len(keys)


threading.Thread(target=loop.run_forever, daemon=True).start()
with tempfile.TemporaryDirectory() as directory:
    try:
        ports = range(options.port, options.port + 6)
        for port in ports:
            start(port)
        addresses = [f"127.0.0.1:{port}" for port in ports]
        timed("holdfast cluster create", lambda: run(options.binary, "cluster", "create", *addresses))
        wait_until_in_sync()
        fail_over("kill -9 of a master that leads the metadata group", leads=True, is_killed=True)
        fail_over("kill -9 of another master", leads=False, is_killed=True)
        fail_over("another master falls silent", leads=False, is_killed=False)
        reshard()
        start(new := options.port + 6)
        add = [options.binary, "cluster", "add", f"127.0.0.1:{new}", "--replica", "--port", options.port]
        timed("holdfast cluster add --replica", lambda: run(*add))
    finally:
        for node in nodes.values():
            node.kill()
            node.wait()
