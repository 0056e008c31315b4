"""Counts the instructions and allocations of small requests with callgrind. Run: test_request_cost.py BINARY [DIRECTORY]

The limits are for the development build with Rust 1.100 on x86-64. DIRECTORY keeps the profiles, for `callgrind_annotate`.
"""

import operator
import re
import shutil
import subprocess
import sys
import tempfile
from http.client import HTTPConnection
from pathlib import Path
from urllib.parse import urlsplit

from launcher import ASHLAR, SINGLE_ENV, TIMEOUT_SECONDS, Server, run
from suite import content, equal

# Profiles of each operation. Each takes two requests.
PROFILES_MIN, PROFILES_MAX = 15, 150
OBJECTS = 100
# A function that runs once per request, under both of rustc's mangling schemes. callgrind starts a new profile there.
START = ["ashlar_s3::protocol::request::Request::parse", "<ashlar_s3::protocol::request::Request>::parse"]
# callgrind writes the profile in this function, which a request with an invalid query reaches without passing START.
END = "ashlar_s3::protocol::response::refused"
BODY = content("cost", 4096)
ALLOCATOR = re.compile(r"(mi_w?(m|z|re)alloc(_aligned|_small)?|malloc|calloc|realloc)")
# Instructions and allocations per request.
LIMITS = {"PUT": (1_180_000, 450), "GET": (470_000, 245), "HEAD": (410_000, 215), "LIST": (2_750_000, 1180)}


class CountedServer(Server):
    def start(self, directory):
        self.directory = directory
        options = ["--tool=callgrind", "--instr-atstart=no", "--compress-strings=no", "--fair-sched=yes", "--quiet"]
        options += [*(f"--zero-before={name}" for name in START), f"--dump-before={END}"]
        options += [f"--callgrind-out-file={directory}/profile"]
        command = ["valgrind", *options, ASHLAR, "server", directory / "disk"]
        ports = ["--listen", self.public, "--internal-listen", self.internal, "--admin-listen", self.admin]
        # The number of threads would otherwise depend on the machine.
        environment = SINGLE_ENV | {"TOKIO_WORKER_THREADS": "2"}
        with open(self.log_file, "wb") as log:
            self.process = subprocess.Popen([*command, *ports], env=environment, stdout=log, stderr=log)
        return self.ready()

    def profiles(self):
        return set(self.directory.glob("profile.*"))


def parse(profile):
    instructions = allocations = 0
    caller = callee = ""
    for line in profile.splitlines():
        key, _, value = line.partition("=")
        if key == "fn":
            caller = value
        elif key == "cfn":
            callee = value
        elif key == "calls" and ALLOCATOR.fullmatch(callee) and not caller.lstrip("_").startswith("mi_"):
            allocations += int(value.split()[0])
        elif line.startswith("totals:"):
            instructions = int(line.split()[1])
    assert instructions and allocations, "the profile has no counts"
    return instructions, allocations


def where(number):
    return {"Bucket": "cost", "Key": f"folder/object-{number:06}"}


def requests(s3):
    return {
        "GET": lambda number: equal(s3.get_object(**where(number % OBJECTS))["Body"].read(), BODY),
        "HEAD": lambda number: equal(s3.head_object(**where(number % OBJECTS))["ContentLength"], len(BODY)),
        "LIST": lambda _: equal(s3.list_objects_v2(Bucket="cost", MaxKeys=OBJECTS)["KeyCount"], OBJECTS),
        "PUT": lambda number: s3.put_object(**where(OBJECTS + number), Body=BODY),
    }


def end_profile(connection, request):
    """Repeats the head of a request with an invalid query. This also counts the work that precedes START."""
    url = urlsplit(request.url)
    headers = {name: value for name, value in request.headers.items() if name not in ("Content-Length", "Expect")}
    connection.request(request.method, f"{url.path}?{url.query}&%ff", headers=headers)
    connection.getresponse().read()


def measure(server):
    """Yields each operation with its instructions and allocations.

    A profile covers all threads from one request to the next. Timers and background jobs only add to it, so the result is
    the minimum. Timers run every 250 ms, and on a slow machine few profiles fit between them. Sampling therefore continues
    while the minimum exceeds the limit. Writing a profile stops the server until its timers are due, so they run during a
    request that is not counted.
    """
    server.s3.create_bucket(Bucket="cost")
    for number in range(OBJECTS):
        server.s3.put_object(**where(number), Body=BODY)
    run("vgdb", f"--pid={server.process.pid}", "instrumentation", "on")
    connection = HTTPConnection(server.public, timeout=TIMEOUT_SECONDS)
    sent = []
    server.s3.meta.events.register("before-send.s3", lambda request, **_: sent.append(request))
    for name, send in requests(server.s3).items():
        profiles = []
        for number in range(PROFILES_MAX):
            earlier = server.profiles()
            send(2 * number)
            send(2 * number + 1)
            end_profile(connection, sent[-1])
            written = server.profiles() - earlier
            assert len(written) == 1, f"{len(written)} profiles: {END} must run once per invalid request, and not be inlined"
            profiles.append(parse(written.pop().read_text()))
            lowest = [min(counts) for counts in zip(*profiles, strict=True)]
            if len(profiles) >= PROFILES_MIN and all(map(operator.le, lowest, LIMITS[name])):
                break
        yield name, lowest


def main():
    if not shutil.which("valgrind"):
        print("SKIP request costs: valgrind is not installed\n0 passed, 0 failed, 1 skipped")
        return
    failed = 0
    with tempfile.TemporaryDirectory() as temporary:
        directory = Path(temporary)
        server = CountedServer(directory / "log")
        try:
            for name, counts in measure(server.start(directory)):
                # A much lower count means that the profile misses the request, or that the limit is out of date.
                is_within = all(limit // 2 <= count <= limit for count, limit in zip(counts, LIMITS[name], strict=True))
                failed += not is_within
                verdict = "PASS" if is_within else "FAIL"
                print(f"{verdict} {name}: {counts[0]} instructions and {counts[1]} allocations; the limits are {LIMITS[name]}")
        except Exception:
            print(server.log()[-3000:])
            raise
        finally:
            server.kill()
        if len(sys.argv) > 2:
            shutil.copytree(directory, sys.argv[2], ignore=shutil.ignore_patterns("disk"), dirs_exist_ok=True)
    print(f"{len(LIMITS) - failed} passed, {failed} failed")
    sys.exit(1 if failed else 0)


if __name__ == "__main__":
    main()
