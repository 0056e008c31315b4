"""Debian's libjets3t-java, which compares header names exactly. Run: test_jets3t.py BINARY"""

import tempfile
from pathlib import Path

from deployment import main
from isolation import isolate
from launcher import S3, run, server
from single_node import ROOT
from suite import check

JARS = ["jets3t", "commons-codec", "commons-httpclient", "commons-logging", "java-xmlbuilder"]
CLASS_PATH = ":".join(f"/usr/share/java/{name}.jar" for name in JARS)


@check
def objects_read_back_with_their_length_etag_and_metadata(directory):
    program = Path(__file__).with_name("JetS3tCheck.java")
    with server(directory):
        run("java", "-cp", CLASS_PATH, program, *S3.split(":"), ROOT["access_key"], ROOT["secret_key"])


if __name__ == "__main__":
    isolate()
    main(tempfile.TemporaryDirectory)
