#!/usr/bin/env python3
"""Measures a standby behind a long link: lag, the source's processor time, bytes on the link, a switch and a
promotion. docs/reference/performance.md has the results.

Both sides are replica sets of a master, a replica and a witness. The service reaches the source through a
relay that delays each direction by half of the round trip, and a new connection by a whole one.
"""
import argparse, asyncio, multiprocessing, os, random, socket, subprocess, tempfile, threading, time

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--binary", required=True)
parser.add_argument("--round-trip", type=float, default=80, metavar="MS")
parser.add_argument("--pipeline", type=int, default=1, help="SETs that each of 50 clients sends at once")
parser.add_argument("--seconds", type=float, default=10, help="of each measurement")
parser.add_argument("--port", type=int, default=7400, help="the first of thirty")
options = parser.parse_args()
SOURCE, STANDBY, RELAY, SERVICE = options.port, options.port + 3, options.port + 6, 10
carried = multiprocessing.Value("q", 0, lock=False)


def relay():
    async def forward(reader, writer):
        loop, data = asyncio.get_running_loop(), True
        while data:
            try:
                data = await reader.read(1 << 20)
            except OSError:
                data = b""
            carried.value += len(data)
            loop.call_later(options.round_trip / 2000, *((writer.write, data) if data else (writer.close,)))

    async def accept(reader, writer):
        await asyncio.sleep(options.round_trip / 1000)
        try:
            far_reader, far_writer = await asyncio.open_connection("127.0.0.1", SOURCE + SERVICE)
        except OSError:
            return writer.close()
        await asyncio.gather(forward(reader, far_writer), forward(far_reader, writer))

    async def serve():
        await (await asyncio.start_server(accept, "127.0.0.1", RELAY)).serve_forever()

    asyncio.run(serve())


class Client:
    def __init__(self, port):
        self.socket = socket.create_connection(("127.0.0.1", port), 30)
        self.replies = self.socket.makefile("rb")

    def ask(self, line):
        self.socket.sendall(line.encode() + b"\r\n")
        head = self.replies.readline().decode().strip()
        return self.replies.read(int(head[1:]) + 2)[:-2].decode() if head[:1] == "$" and head != "$-1" else head


def write(rate, rates):
    """Writes values of 100 bytes under a million keys, at most `rate` a second."""
    clients = [Client(SOURCE).socket for _ in range(50)]
    request = b"*3\r\n$3\r\nSET\r\n$16\r\nkey:%012d\r\n$100\r\n%s\r\n"
    one = lambda: request % (random.randrange(10**6), os.urandom(50).hex().encode())
    requests = [b"".join(one() for _ in range(options.pipeline)) for _ in range(200_000 // options.pipeline)]
    rates.put(None)
    began, done = time.monotonic(), 0
    while time.monotonic() < began + options.seconds:
        for index, client in enumerate(clients):
            client.sendall(requests[(done // options.pipeline + index) % len(requests)])
        for client in clients:
            assert client.recv(5 * options.pipeline, socket.MSG_WAITALL).startswith(b"+OK")
        done += 50 * options.pipeline
        time.sleep(max(0, began + done / rate - time.monotonic()))
    rates.put(done / (time.monotonic() - began))


def processor_s():
    fields = [open(f"/proc/{nodes[port].pid}/stat").read().split() for port in range(SOURCE, SOURCE + 3)]
    return sum(int(one[13]) + int(one[14]) for one in fields) / os.sysconf("SC_CLK_TCK")


def measure(rate):
    """Returns writes a second, the source's processor time for one, link bytes for a byte of log, and lags."""
    source, standby, rates, lags = Client(SOURCE), Client(STANDBY), multiprocessing.Queue(), []
    log_bytes = lambda: int(source.ask("INFO everything").split("log_written_lsn:")[1].split()[0])
    multiprocessing.Process(target=write, args=(rate, rates)).start()
    rates.get()
    before, sent = (processor_s(), carried.value, log_bytes()), []
    while rates.empty():
        sent.append(time.monotonic())
        source.ask(f"SET probe {sent[-1]}")
        seen = standby.ask("GET probe")
        while sent and seen != "$-1" and sent[0] <= float(seen):
            lags.append(time.monotonic() - sent.pop(0))
        time.sleep(0.02)
    rate, lags = rates.get(), sorted(lags + [time.monotonic() - at for at in sent])
    on_link = (carried.value - before[1]) / (log_bytes() - before[2])
    return rate, (processor_s() - before[0]) / rate / options.seconds, on_link, lags


def holdfast(line):
    return subprocess.run([options.binary, *line.split()], capture_output=True, text=True)


def start_service():
    line = f"standby follow --from 127.0.0.1:{RELAY} --to 127.0.0.1:{STANDBY}"
    service = nodes["service"] = subprocess.Popen([options.binary, *line.split()], stdout=subprocess.DEVNULL)
    while " 0." not in holdfast(f"standby status --to 127.0.0.1:{STANDBY}").stdout.split("\n")[0]:
        time.sleep(0.1)
    return service


def switch_s(old, new):
    """The time between the last write at one cluster and the first at the other."""
    clients = Client(old), Client(new)
    asking = threading.Thread(target=lambda: print(holdfast(f"standby switch --to 127.0.0.1:{new}").stdout))
    asking.start()
    while clients[0].ask("SET switch 1") == "+OK":
        assert asking.is_alive(), "not switched"
        time.sleep(0.005)
    began = time.monotonic()
    while clients[1].ask("SET switch 2") != "+OK":
        assert asking.is_alive(), "not switched"
        time.sleep(0.005)
    took = time.monotonic() - began
    asking.join()
    return took


nodes, relaying = {}, multiprocessing.Process(target=relay, daemon=True)
with tempfile.TemporaryDirectory() as directory:
    try:
        relaying.start()
        for port in range(SOURCE, SOURCE + 6):
            line = f"server --port {port} --dir {directory}/{port} --replica-set main --service-port {port + SERVICE}"
            line += " --witness yes" * ((port - SOURCE) % 3 == 2)
            nodes[port] = subprocess.Popen([options.binary, *line.split()], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        for first in SOURCE, STANDBY:
            created = holdfast("cluster create --wait 30 " + " ".join(f"127.0.0.1:{first + at}" for at in range(3)))
            assert created.returncode == 0, created.stderr
        top = max(measure(float("inf"))[0] for _ in range(2))
        print(f"top rate: {top:,.0f} writes a second")
        for _ in range(3):
            alone, service = measure(top / 2), start_service()
            rate, cost, on_link, lags = measure(top / 2)
            p50, p99 = lags[len(lags) // 2], lags[len(lags) * 99 // 100]
            print(f"{rate:,.0f} a second: lag p50 {p50:.2f} s, p99 {p99:.2f} s; processor time x {cost / alone[1]:.2f}; link / log {on_link:.2f}")
            service.kill()
        start_service()
        for old, new in (SOURCE, STANDBY), (STANDBY, SOURCE):
            print(f"switch: {switch_s(old, new):.2f} s without writes")
        for port in range(SOURCE, SOURCE + 3):
            nodes[port].kill()
        began = time.monotonic()
        assert holdfast(f"standby promote --yes --to 127.0.0.1:{STANDBY}").returncode == 0
        print(f"promotion: {time.monotonic() - began:.2f} s")
    finally:
        for node in nodes.values():
            node.kill()
            node.wait()
