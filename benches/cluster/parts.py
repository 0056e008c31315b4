"""Compares reads of an object in 10,000 parts with reads of one in a single part: parts.py DEMO.json PID [PART_BYTES]

PID is that of `ashlar demo`, started without --processes so that it contains every node.
With the default part size of 5 MiB, the first run uploads 49 GiB. Later runs reuse the objects.
"""

import http.client
import json
import random
import statistics
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from access import client, counters

BUCKET, COUNTS = "parts-bench", [1, 10_000]
ROUNDS, REQUESTS, RANGE_BYTES = 7, 3000, 4096


def upload(s3: Any, count: int, part_bytes: int) -> None:
    where = {"Bucket": BUCKET, "Key": str(count)}
    where["UploadId"] = s3.create_multipart_upload(**where, ChecksumAlgorithm="CRC32")["UploadId"]

    def part(number: int) -> dict[str, Any]:
        sent = s3.upload_part(**where, PartNumber=number, Body=number.to_bytes(2) * (part_bytes // 2))
        return {"PartNumber": number, "ETag": sent["ETag"], "ChecksumCRC32": sent["ChecksumCRC32"]}

    with ThreadPoolExecutor(8) as pool:
        s3.complete_multipart_upload(**where, MultipartUpload={"Parts": list(pool.map(part, range(1, count + 1)))})


def read(s3: Any, method: str, count: int, part_bytes: int) -> None:
    """Each GET reads and verifies the start of a random part."""
    url = urlsplit(s3.generate_presigned_url(f"{method.lower()}_object", {"Bucket": BUCKET, "Key": str(count)}))
    connection = http.client.HTTPConnection(url.netloc, timeout=30)
    for _ in range(REQUESTS):
        headers, expected = {}, (200, b"")
        if method == "GET":
            index = random.randrange(count)
            headers["Range"] = f"bytes={index * part_bytes}-{index * part_bytes + RANGE_BYTES - 1}"
            expected = 206, (index + 1).to_bytes(2) * (RANGE_BYTES // 2)
        connection.request(method, f"{url.path}?{url.query}", headers=headers)
        answer = connection.getresponse()
        if (answer.status, answer.read()) != expected:
            raise RuntimeError(f"{method} returned status {answer.status} or other bytes")
    connection.close()


def main(path: str, pid: str, part_bytes: str = str(5 << 20)) -> None:
    demo = json.loads(Path(path).read_text(encoding="utf-8"))
    s3 = client(demo, "s3", (demo["access_key"], demo["secret_key"]))
    s3.create_bucket(Bucket=BUCKET)
    for count in COUNTS[s3.list_objects_v2(Bucket=BUCKET)["KeyCount"] :]:
        upload(s3, count, int(part_bytes))
    for method in ["HEAD", "GET"]:
        samples: dict[int, list[float]] = {count: [] for count in COUNTS}
        for count in COUNTS * ROUNDS:
            before, _ = counters(demo, pid)
            read(s3, method, count, int(part_bytes))
            samples[count].append((counters(demo, pid)[0] - before) / REQUESTS)
        one, many = (statistics.median(samples[count]) for count in COUNTS)
        print(f"{method}: {one:.0f} us of CPU with one part, {many:.0f} us with {COUNTS[1]}: {many / one:.2f} times")


if __name__ == "__main__":
    main(*sys.argv[1:])
