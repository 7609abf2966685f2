#!/usr/bin/env python3
"""Runs the test suite of Redis or Valkey (its Tcl files) against holdfast.

Prints for each file how many tests passed, failed and were left out.

    python3 tests/conformance/run.py [--suite redis-7 | redis-8 | valkey-9] [--binary target/release/holdfast] [FILE …]

The suite starts nodes as if they were redis-server. With --external all files run against one node, by way of the suite's
`--host`, with --cluster-mode against a cluster of one node, and with --forwarded against the service port of a replica, which
forwards them to the master of its replica set. In these three cases the suite leaves out tests that need several servers, or
settings at a server's start.

The sources are Debian's. Without --sources, apt fetches them into the target directory, and the machine's own apt setup is
not changed. Never commit them. The files in `skipped` say why tests are left out, and --reasons prints each such test with its
reason. A test that is left out without a reason counts as failed. When a test hangs, it is reported, and its file runs again
without it.
"""
import argparse
import concurrent.futures
import contextlib
import functools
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
import typing

HERE = pathlib.Path(__file__).resolve().parent
ROOT = HERE.parent.parent
PEERS = pathlib.Path(os.environ.get("HOLDFAST_PEERS", "/opt/holdfast-peers"))


class Suite(typing.NamedTuple):
    package: str
    debian_release: str
    # The folder with the command-line client and the benchmark that some tests start.
    programs: pathlib.Path


SUITES = {
    "redis-7": Suite("redis", "bookworm", pathlib.Path("/usr/bin")),
    "redis-8": Suite("redis", "experimental", PEERS / "redis/bin"),
    "valkey-9": Suite("valkey", "sid", PEERS / "valkey/bin"),
}
# The tags behind the suite's own words for why it leaves a test out.
TAGS = {
    "Not supported on external server": "external:skip",
    "Not supported in cluster mode": "cluster:skip",
    "Not supported on singledb": "singledb:skip",
    "large memory flag not provided": "large-memory",
    "Other server path not provided": "needs:other-server",
    "MPTCP not available on this system": "mptcp",
    "IPv6 not available on this system": "ipv6",
    "experimental test not allowed": "experimental",
}
# The words of ACL's refusals in Redis 7.0, and those since 7.2, which holdfast has.
REWORDED = [
    (r"(NOPERM\*(?:key|channel))s", r"\1"),
    (r"NOPERM this user has no permissions to access one of the keys used as arguments", "NOPERM No permissions to access a key"),
    (r'assert_equal "This user has no', 'assert_match "User * has no'),
    (r"hpuser on nopass resetchannels &foo \+@all\}", "hpuser on nopass sanitize-payload resetchannels &foo +@all}"),
]
ROW = "{:24} {:6} {:6} {:8}"
# How often a file runs again without a test that hangs.
ROUNDS = 10
# Replaces redis-server where the suite looks for it. The suite waits for the line with the process id, and expects
# that each start has the users of its files.
STAND_IN = """#!/bin/sh
case $1 in --*) exec '{binary}' server "$@";; esac
file=$1; shift
echo " PID: $$ Server initialized"
exec '{binary}' server "$file" --io-threads 1 --users-from-file yes --cluster-secret of-this-suite "$@"
"""


def sources(name):
    """The folder with a suite's sources. The first call fetches them, with package lists that only this script uses."""
    suite, place = SUITES[name], ROOT / "target" / "conformance" / name
    if not place.exists():
        place.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=place.parent) as work:
            work = pathlib.Path(work)
            (work / "lists" / "partial").mkdir(parents=True)
            keys = "/usr/share/keyrings/debian-archive-keyring.gpg"
            (work / "sources.list").write_text(f"deb-src [signed-by={keys}] http://deb.debian.org/debian {suite.debian_release} main\n")
            options = {"Etc::SourceList": work / "sources.list", "Etc::SourceParts": os.devnull, "State::Lists": work / "lists", "Cache": work}
            apt = ["apt-get", "-qq", "-oAPT::Sandbox::User=root", *(f"-oDir::{option}={path}" for option, path in options.items())]
            for words in ["update", "--error-on=any"], ["source", suite.package]:
                subprocess.run(apt + words, cwd=work, check=True, stdout=subprocess.DEVNULL)
            next(work.glob("*/tests")).parent.rename(place)
    return place


def replace(file, pattern, new):
    text, count = re.subn(pattern, new, file.read_text())
    assert count, f"{file} is of another version: it lacks {pattern}"
    file.write_text(text)


class Reasons:
    """What the files in `skipped` say: why a file is left out, or a test by its name, its tag, or a word in its code."""

    def __init__(self, suite, is_external, is_forwarded):
        self.names, self.tags, self.words, self.blocks, self.wording, self.files = {}, {}, {}, {}, {}, {}
        kinds = {"tag": self.tags, "code": self.words, "block": self.blocks, "wording": self.wording, "file": self.files}
        kinds |= {"external code": self.words if is_external else {}, "forwarded": self.names if is_forwarded else {}}
        for file in "all", *(["newer"] if suite != "redis-7" else []), suite:
            for line in (HERE / "skipped" / f"{file}.txt").read_text().splitlines():
                if not line.strip() or line.startswith("#"):
                    continue
                what, written = map(str.strip, line.split("  # "))
                reason = reason if written == "as above" else written
                kind, _, rest = what.partition(": ")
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
        if found := re.fullmatch("(.*): (Code|Block): (.*)", text):
            return found[1], (self.words if found[2] == "Code" else self.blocks)[found[3]]
        name, _, why = text.rpartition(": ")
        return name, self.tags.get(TAGS.get(why))


def workplace(place, arguments, reasons):
    """Fills a directory so that it looks to the suite like one where its server was built."""
    suite, tests = SUITES[arguments.suite], place / "tests"
    shutil.copytree(arguments.sources / "tests", tests, ignore=shutil.ignore_patterns("tmp", "modules"))
    (tests / "tmp").mkdir()
    helper, server, test = tests / "test_helper.tcl", tests / "support" / "server.tcl", tests / "support" / "test.tcl"
    for name, patterns in ("words", reasons.words), ("blocks", reasons.blocks), ("wording", reasons.wording):
        (place / name).write_text("\n".join(patterns))
    replace(helper, r"(?m)^# parse arguments$", lambda line: f"source {{{HERE / 'adapt.tcl'}}}\n{line[0]}")
    # The suite knows which test runs, but does not print it.
    replace(helper, r"\} elseif \{\$status eq \{testing\}\} \{\n", r'\g<0>puts "\\[testing\\]: $data"; flush stdout\n')
    # The suite waits for the first line in a server's log, and takes another port after the second one.
    replace(server, "Ready to accept", "ready to accept")
    replace(server, "Failed listening on port", "Address already in use")
    replace(server, r"send_data_packet \$::test_server_fd ignore \$err", "leave_out $code $err")
    replace(server, r"if \{!\[tags_acceptable \$::tags err\]", r"\g<0> || [is_unusable_block $code err]")
    replace(test, r"    set tags \[concat \$::tags \$tags\]\n", r"    if {[is_unusable_test $name $code]} return\n\g<0>")
    # The suite cuts "assertion:" off every error, also off those that do not begin with it.
    for file in server, test:
        replace(file, r"set msg \[string range \$error 10 end\]", "regsub ^assertion: $error {} msg")
    # After an error outside any test, the suite would stop the same server twice.
    replace(server, r" {16}send_data_packet \$::test_server_fd err \[join \$details .*\n", r"\g<0>set ::tags [lrange $::tags 0 end-[llength $tags]]; return\n")
    # When a server does not start, its last line says why.
    replace(server, r'(?s)append err "CONFIGURATION:.*?ERROR:(..)?"\n', "")
    replace(server, r"append err \[string trim \$error\]", r'append err [lindex [split [string trim $error] "\\n"] end]')
    if suite.package == "redis":
        # These lines belong to no test, and would end the file: holdfast has no debugger for scripts.
        replace(tests / "unit" / "scripting.tcl", r"\n    r script debug sync\n(    r eval \{return 'hello'\} 0\n){2}", "\n")
    # An empty node counts 3 MB for its slots, and 4 MB in a test build. Redis counts about 1 MB.
    replace(tests / "unit" / "maxmemory.tcl", "maxmemory 11mb", "maxmemory 12mb")
    for file in (tests / "unit").glob("acl*.tcl") if arguments.suite == "redis-7" else []:
        for old, new in REWORDED:
            file.write_text(re.sub(old, new, file.read_text()))
    (place / "src").mkdir()
    for program in f"{suite.package}-cli", f"{suite.package}-benchmark":
        (place / "src" / program).symlink_to(suite.programs / program)
    stand_in = place / "src" / f"{suite.package}-server"
    stand_in.write_text(STAND_IN.format(binary=pathlib.Path(arguments.binary).resolve()))
    stand_in.chmod(0o755)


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


def output_of(words, place, timeout_s):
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
        while (line := lines.get(timeout=timeout_s)) is not None:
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


def run_once(arguments, reasons, file, first_port, skips):
    """The output of the suite for one file."""
    with contextlib.ExitStack() as stack:
        place = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="conformance-", ignore_cleanup_errors=True)))
        workplace(place, arguments, reasons)
        port = start_nodes(arguments, stack)
        (place / "skips").write_text("\n".join(skips) + "\n")
        # With --durable, the file continues after a test that has raised an error.
        words = ["tclsh", "tests/test_helper.tcl", "--single", f"unit/{file}", "--durable"]
        # holdfast lays collections out in its own way. Its OBJECT ENCODING answers as Redis does since 7.2.
        words += ["--ignore-encoding", "--clients", "1", "--skipfile", "skips"]
        words += ["--baseport", str(first_port), "--portcount", "60"]
        words += ["--host", "127.0.0.1", "--port", str(port)] if port else []
        words += ["--cluster-mode"] if arguments.cluster_mode else []
        return output_of(words, place, arguments.timeout)


class Outcome(typing.NamedTuple):
    passed: int
    # Pairs of a test's name and a text: why it has failed, or why it is left out.
    failed: list
    left_out: list


def run_file(arguments, reasons, file, first_port):
    hanging = []
    for _ in range(ROUNDS):
        output = run_once(arguments, reasons, file, first_port, [*reasons.names, *hanging])
        hangs = re.search(r"^\[hangs\]: (.*)", output, re.M)
        if not hangs or hangs[1] in hanging:
            break
        hanging.append(hangs[1])
    if arguments.logs:
        arguments.logs.mkdir(parents=True, exist_ok=True)
        (arguments.logs / f"{file.replace('/', '-')}.log").write_text(output)
    failed = [(name.split(" in tests/")[0], why) for name, why in re.findall(r"^\[err\]: (.*)\n(.*)", output, re.M)]
    failed += [(name, "it does not end") for name in hanging]
    if "The End" not in output:
        failed.append(("the file did not finish", (re.findall(r"^\[exception\]: (.*)", output, re.M) or output.splitlines() or [""])[-1]))
    left_out = [reasons.of(line) for line in re.findall(r"^\[(?:skip|ignore)\]: .*", output, re.M)]
    failed += [(name, "left out without a reason") for name, reason in left_out if reason is None and name not in hanging]
    return Outcome(len(re.findall(r"^\[ok\]", output, re.M)), failed, [test for test in left_out if test[1]])


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--suite", choices=SUITES, default="redis-7")
    parser.add_argument("--binary", default=str(ROOT / "target/release/holdfast"))
    parser.add_argument("--sources", type=pathlib.Path, help="a folder with the suite's sources")
    modes = parser.add_mutually_exclusive_group()
    for mode in ["--external", "--cluster-mode", "--forwarded"]:
        modes.add_argument(mode, action="store_true")
    parser.add_argument("--reasons", action="store_true", help="print each test that is left out")
    parser.add_argument("--jobs", type=int, default=2, help="how many files run at once")
    parser.add_argument("--timeout", type=int, default=150, help="a test without output for this many seconds counts as hanging")
    parser.add_argument("--logs", type=pathlib.Path, help="a folder for the suite's own output")
    parser.add_argument("files", nargs="*", help="for example type/list; by default, all files in tests/unit and tests/unit/type")
    arguments = parser.parse_args()
    arguments.sources = arguments.sources or sources(arguments.suite)
    is_external = arguments.external or arguments.cluster_mode or arguments.forwarded
    reasons, unit = Reasons(arguments.suite, is_external, arguments.forwarded), arguments.sources / "tests" / "unit"
    found = [str(path.relative_to(unit).with_suffix("")) for pattern in ("type/*.tcl", "*.tcl") for path in sorted(unit.glob(pattern))]
    files = arguments.files or [file for file in found if file not in reasons.files]
    for file in found if arguments.reasons and not arguments.files else []:
        if file in reasons.files:
            print(f"left out: the file {file}: {reasons.files[file]}")
    print(f"{'file':24} passed failed left out")
    totals = [0, 0, 0]
    # Each file has its own ports, and uses some below the first one, too. Linux gives none of them to a client, nor those 10000 above.
    first_ports = random.sample(range(12_040, 20_000, 100), len(files))
    with concurrent.futures.ThreadPoolExecutor(arguments.jobs) as pool:
        for file, outcome in zip(files, pool.map(functools.partial(run_file, arguments, reasons), files, first_ports)):
            counts = outcome.passed, len(outcome.failed), len(outcome.left_out)
            totals = [total + count for total, count in zip(totals, counts)]
            print(ROW.format(file, *counts))
            for name, reason in outcome.left_out if arguments.reasons else []:
                print(f"    left out: {name}: {reason}")
            for name, why in outcome.failed:
                print(f"    {name}: {why[:200]}")
            sys.stdout.flush()
    print(ROW.format(f"{len(files)} files", *totals))
    sys.exit(1 if totals[1] else 0)


if __name__ == "__main__":
    main()
