#!/usr/bin/env python3
"""Runs Redis's own test suite (its Tcl files) against holdfast.

Prints for each file how many tests passed, failed and were left out.

    python3 tests/conformance/run.py [--binary target/release/holdfast] [--sources DIR] [--external | --cluster-mode | --forwarded]
                                     [--reasons] [FILE …]

The suite starts nodes as if they were redis-server. With --external all files run against one node, by way of the suite's
`--host`, with --cluster-mode against a cluster of one node, and with --forwarded against the service port of a replica, which
forwards them to the master of its replica set. In these three cases the suite leaves out tests that need several servers, or
settings at a server's start.

The sources are Debian's (`apt-get source redis`, with deb-src in apt's sources). Without --sources they are fetched into the
target directory. Never commit them. skipped.txt says why tests are left out, and --reasons prints each of them with its
reason. One without a reason counts as failed. When a test aborts its file, the test is reported, and the file runs again
without it.
"""
import argparse
import contextlib
import os
import pathlib
import queue
import random
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time

HERE = pathlib.Path(__file__).resolve().parent
ROOT = HERE.parent.parent
FILES = """
    type/string type/incr bitops bitfield hyperloglog type/hash type/list type/list-2 type/list-3 type/set type/zset type/stream type/stream-cgroups
    sort geo dump expire scan keyspace multi scripting functions pubsub pubsubshard protocol querybuf info info-command introspection
    introspection-2 slowlog latency-monitor limits lazyfree pause obuf-limits client-eviction networking wait other tracking acl acl-v2
""".split()
# The tags behind the suite's own words for why it leaves a test out.
TAGS = {
    "Not supported on external server": "external:skip",
    "Not supported in cluster mode": "cluster:skip",
    "Not supported on singledb": "singledb:skip",
    "large memory flag not provided": "large-memory",
    "Follows another server": "replicaof",
}
# Makes the suite name each test that it leaves out with a whole group, and leave out tests by words in their code.
LEAVE_OUT = r"""
proc leave_out {code why} {
    foreach {all name quoted} [regexp -all -inline {\ytest\s+(?:\{([^\}]*)\}|"([^"]*)")} $code] {
        send_data_packet $::test_server_fd ignore "$name$quoted: $why"
    }
}
proc follows_another_server {code why_name} {
    upvar $why_name why
    set why "Follows another server"
    expr {[regexp {(slaveof|replicaof) (\$|\[srv)} $code] && ![regexp start_server $code]}
}
proc unusable_word {code} {
    foreach word {WORDS} { if {[regexp -- $word $code]} { return $word } }
}
"""
# The words of ACL's refusals in Redis 7.0, and those since 7.2, which holdfast has.
REWORDED = [
    (r"(NOPERM\*(?:key|channel))s", r"\1"),
    (r"NOPERM this user has no permissions to access one of the keys used as arguments", "NOPERM No permissions to access a key"),
    (r'assert_equal "This user has no', 'assert_match "User * has no'),
    (r"hpuser on nopass resetchannels &foo \+@all\}", "hpuser on nopass sanitize-payload resetchannels &foo +@all}"),
]
ROUNDS = 60
# A test without output for this long counts as hanging.
TIMEOUT_S = 150
# Replaces redis-server where the suite looks for it. The suite waits for the line with the process id, and expects
# that each start has the users of its files.
STAND_IN = """#!/bin/sh
case $1 in --*) exec '{binary}' server "$@";; esac
file=$1; shift
sed -i '/^unixsocket/d' "$file"
echo " PID: $$"
exec '{binary}' server "$file" --io-threads 1 --users-from-file yes --cluster-secret of-this-suite "$@"
"""


def sources(wanted):
    if wanted:
        return pathlib.Path(wanted)
    place = ROOT / "target" / "conformance"
    place.mkdir(parents=True, exist_ok=True)
    found = sorted(place.glob("redis-*/tests"))
    if not found:
        subprocess.run(["apt-get", "source", "-qq", "redis"], cwd=place, check=True)
        found = sorted(place.glob("redis-*/tests"))
    return found[0].parent


def replace(file, old, new):
    text = file.read_text()
    assert old in text, f"{file} is of another version"
    file.write_text(text.replace(old, new))


class Reasons:
    """What skipped.txt says: why tests are left out by their name, by a tag that Redis gave them, or by a word in their code."""

    def __init__(self, is_forwarded):
        self.names, self.tags, self.words = {}, {}, {}
        for line in (HERE / "skipped.txt").read_text().splitlines():
            if not line.strip() or line.startswith("#"):
                continue
            what, reason = map(str.strip, line.split("  # "))
            kind, _, rest = what.partition(": ")
            kinds = {"tag": self.tags, "code": self.words, "forwarded": self.names if is_forwarded else {}}
            if kind in kinds:
                kinds[kind][rest] = reason
            else:
                self.names[what] = reason

    def of(self, line):
        """A test's name and reason, from the suite's line about it. The reason is None if there is none."""
        kind, text = re.match(r"\[(skip|ignore)\]: (.*)", line).groups()
        if kind == "skip":
            fits = lambda name: re.search(name[1:], text) if name.startswith("/") else name == text
            return text, next((reason for name, reason in self.names.items() if fits(name)), None)
        name, _, why = text.rpartition(": ")
        if name.endswith(": Code"):
            return name.removesuffix(": Code"), self.words.get(why)
        return name, self.tags.get(TAGS.get(why))


def workplace(redis, binary, reasons):
    """A directory that looks to the suite like one where Redis was built."""
    place = pathlib.Path(tempfile.mkdtemp(prefix="conformance-"))
    shutil.copytree(redis / "tests", place / "tests", ignore=shutil.ignore_patterns("tmp", "modules"))
    (place / "tests" / "tmp").mkdir()
    # The suite knows which test runs, but does not print it.
    branch = "} elseif {$status eq {testing}} {\n"
    replace(place / "tests" / "test_helper.tcl", branch, branch + 'puts "\\[testing\\]: $data"; flush stdout\n')
    server, test = place / "tests" / "support" / "server.tcl", place / "tests" / "support" / "test.tcl"
    # The suite waits for the first line in a server's log, and takes another port after the second one.
    replace(server, "Ready to accept", "ready to accept")
    replace(server, "Failed listening on port", "Address already in use")
    replace(server, "send_data_packet $::test_server_fd ignore $err", "leave_out $code $err")
    replace(server, "if {![tags_acceptable $::tags err]}", "if {![tags_acceptable $::tags err] || [follows_another_server $code err]}")
    server.write_text(server.read_text() + LEAVE_OUT.replace("WORDS", " ".join("{%s}" % word for word in reasons.words)))
    before = "    set tags [concat $::tags $tags]\n"
    unusable = 'if {[set word [unusable_word $code]] ne ""} { send_data_packet $::test_server_fd ignore "$name: Code: $word"; return }'
    replace(test, before, f"    {unusable}\n{before}")
    # When a server does not start, its last line says why.
    replace(server, 'append err "CONFIGURATION:"\n    append err [exec cat $config_file]\n    append err "\\nERROR:"\n', "")
    replace(server, "append err [string trim $error]", 'append err [lindex [split [string trim $error] "\\n"] end]')
    # These lines belong to no test, and would end the file: holdfast has no debugger for scripts.
    hello = "    r eval {return 'hello'} 0\n"
    replace(place / "tests" / "unit" / "scripting.tcl", f"\n    r script debug sync\n{hello}{hello}", "\n")
    for file in (place / "tests" / "unit").glob("acl*.tcl"):
        for old, new in REWORDED:
            file.write_text(re.sub(old, new, file.read_text()))
    (place / "src").mkdir()
    for program in ["redis-cli", "redis-benchmark"]:
        (place / "src" / program).symlink_to(shutil.which(program))
    stand_in = place / "src" / "redis-server"
    stand_in.write_text(STAND_IN.format(binary=pathlib.Path(binary).resolve()))
    stand_in.chmod(0o755)
    return place


def free_port():
    """A free port. The cluster's port, 10000 above it, is free, too. Linux gives neither to a client."""
    while True:
        port = random.randrange(20_000, 22_700)
        with socket.socket() as probe, socket.socket() as bus:
            if probe.connect_ex(("127.0.0.1", port)) != 0 and bus.connect_ex(("127.0.0.1", port + 10000)) != 0:
                return port


class Node:
    def __init__(self, binary, options=()):
        self.port = free_port()
        self.directory = tempfile.mkdtemp(prefix="conformance-")
        words = [binary, "server", "--port", str(self.port), "--bind", "127.0.0.1", "--dir", self.directory]
        # Some tests expect that commands of different clients run in the order in which they were sent.
        words += ["--io-threads", "1", "--enable-debug-command", "local", *options]
        self.process = subprocess.Popen(words, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()
        shutil.rmtree(self.directory, ignore_errors=True)


def wait(port, request, expected):
    """Repeats a request until its reply has the expected text, and returns that reply."""
    deadline = time.monotonic() + 60
    while time.monotonic() < deadline:
        with socket.socket() as client:
            if client.connect_ex(("127.0.0.1", port)) == 0:
                client.sendall(request.encode() + b"\r\n")
                if expected in (reply := client.recv(65536).decode()):
                    return reply
        time.sleep(0.05)
    raise SystemExit(f"the node does not answer {request}")


def start_nodes(arguments, nodes):
    """The port for the suite's clients, or None if the suite starts its own servers. The nodes end with `nodes`."""
    start = lambda *options: nodes.enter_context(Node(arguments.binary, options)).port
    if arguments.external:
        port = start()
    elif arguments.cluster_mode:
        port = start("--cluster-enabled", "yes")
        wait(port, "CLUSTER ADDSLOTSRANGE 0 16383", "+OK")
    elif arguments.forwarded:
        port = free_port()
        master, replica = start("--replica-set", "main"), start("--replica-set", "main", "--service-port", str(port))
        wait(master, "CLUSTER ADDSLOTSRANGE 0 16383", "+OK")
        wait(replica, f"CLUSTER MEET 127.0.0.1 {master}", "+OK")
        wait(replica, "CLUSTER REPLICATE " + wait(master, "CLUSTER MYID", "$40").split()[1], "+OK")
        wait(master, "INFO replication", "in_sync=1")
    else:
        return None
    wait(port, "EXISTS x", ":0")
    return port


def output_of(words, place):
    """All output of the suite. When the suite prints nothing for too long, it is killed together with its servers."""
    process = subprocess.Popen(words, cwd=place, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, start_new_session=True)
    lines = queue.Queue()

    def read():
        for line in process.stdout:
            lines.put(line)
        lines.put(None)

    threading.Thread(target=read, daemon=True).start()
    output = []
    try:
        while (line := lines.get(timeout=TIMEOUT_S)) is not None:
            output.append(re.sub(r"\x1b\[[0-9;]*m", "", line.decode(errors="replace")))
    except queue.Empty:
        running = re.findall(r"^\[testing\]: (.*)", "".join(output), re.M)
        output.append(f"[hangs]: {running[-1] if running else '?'}\n")
    finally:
        # Servers that a broken test has left behind belong to its session.
        try:
            os.killpg(process.pid, signal.SIGKILL)
        except ProcessLookupError:
            pass
        process.wait()
    return "".join(output)


def run_once(place, arguments, file, skips):
    """The output of the suite, and the test that aborted it, if there is one."""
    with contextlib.ExitStack() as nodes, tempfile.NamedTemporaryFile("w", suffix=".skip") as names:
        port = start_nodes(arguments, nodes)
        names.write("\n".join(skips) + "\n")
        names.flush()
        words = ["tclsh", "tests/test_helper.tcl", "--single", f"unit/{file}"]
        # holdfast lays collections out in its own way. Its OBJECT ENCODING answers as Redis does since 7.2.
        words += ["--ignore-encoding", "--clients", "1", "--skipfile", names.name]
        # Several of these may run. Neither these ports nor those of the log streams, 10000 above, are ports of clients.
        words += ["--baseport", str(random.randrange(12_000, 20_000))]
        words += ["--host", "127.0.0.1", "--port", str(port)] if port else []
        words += ["--cluster-mode"] if arguments.cluster_mode else []
        output = output_of(words, place)
    broken = None
    if "[exception]" in output:
        why = output.split("[exception]: ")[1].splitlines()[0].replace("Executing test client: ", "")
        tests = re.findall(r'^"test (?:\{(.*?)\}|"(.*?)") ', output, re.M)
        running = re.findall(r"^\[testing\]: (.*)", output, re.M)
        broken = (running[-1] if running and tests else "?", why)
    elif "All tests passed" not in output and "[err]" not in output and "[hangs]" not in output:
        broken = ("?", "the suite did not finish: " + (output.splitlines() or [""])[-1])
    elif "[hangs]" in output:
        broken = (output.split("[hangs]: ")[1].splitlines()[0], "it does not end")
    return output, broken


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", default=str(ROOT / "target/release/holdfast"))
    parser.add_argument("--sources")
    modes = parser.add_mutually_exclusive_group()
    for mode in ["--external", "--cluster-mode", "--forwarded"]:
        modes.add_argument(mode, action="store_true")
    parser.add_argument("--reasons", action="store_true")
    parser.add_argument("files", nargs="*", default=FILES)
    arguments = parser.parse_args()
    reasons, all_failed = Reasons(arguments.forwarded), []
    place = workplace(sources(arguments.sources), arguments.binary, reasons)
    print(f"{'file':24} passed failed left out")
    for file in arguments.files:
        skips, broken_off = list(reasons.names), []
        for _ in range(ROUNDS):
            output, broken = run_once(place, arguments, file, skips)
            if broken is None or broken[0] == "?" or broken[0] in skips:
                break
            broken_off.append(broken)
            skips.append(broken[0])
        errors = re.findall(r"^\[err\]: (.*)\n(.*)", output, re.M)
        failed = [(name.split(" in tests/")[0], why) for name, why in errors] + broken_off
        if broken is not None and broken not in broken_off:
            failed.append(broken)
        passed = len(re.findall(r"^\[ok\]", output, re.M))
        left_out = [reasons.of(line) for line in re.findall(r"^\[(?:skip|ignore)\]: .*", output, re.M)]
        left_out = [(name, reason) for name, reason in left_out if name not in dict(broken_off)]
        failed += [(name, "left out, and skipped.txt has no reason") for name, reason in left_out if reason is None]
        print(f"{file:24} {passed:6} {len(failed):6} {len(left_out):8}", flush=True)
        for name, reason in left_out if arguments.reasons else []:
            print(f"    left out: {name}: {reason}", flush=True)
        for name, why in failed:
            print(f"    {name}: {why[:200]}", flush=True)
        all_failed += failed
    shutil.rmtree(place, ignore_errors=True)
    sys.exit(1 if all_failed else 0)


if __name__ == "__main__":
    main()
