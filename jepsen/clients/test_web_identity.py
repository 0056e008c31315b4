"""AssumeRoleWithWebIdentity with an HTTPS issuer on loopback. Run: test_web_identity.py BINARY [WORD]"""

import base64
import contextlib
import functools
import hmac
import http.server
import json
import ssl
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

import boto3
import launcher
from botocore.client import Config
from single_node import ROOT
from suite import check, equal, main, refused

PORT = 9473
PROVIDER = f"127.0.0.1:{PORT}"
ISSUER = f"https://{PROVIDER}"
ROLE = "arn:aws:iam::000000000000:role/pod"
SUBJECT = "system:serviceaccount:ml:trainer"
PROVIDER_ARN = f"arn:aws:iam::000000000000:oidc-provider/{PROVIDER}"


def openssl(line, text=b""):
    return subprocess.run(["openssl", *line.split()], input=text, capture_output=True, check=True).stdout


def encode(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def modulus():
    return bytes.fromhex(openssl("rsa -in key.pem -noout -modulus").decode().split("=")[1])


def token(alg="RS256", **changes):
    claims = {
        "iss": ISSUER,
        "sub": SUBJECT,
        "aud": ["k8s", "ashlar"],
        "exp": int(time.time()) + 600,
        "groups": ["a", "ml"],
    }
    message = ".".join(
        encode(json.dumps(part).encode()) for part in ({"alg": alg, "kid": "1"}, claims | changes)
    ).encode()
    if alg == "HS256":
        signature = hmac.digest(modulus(), message, "sha256")
    else:
        signature = b"" if alg == "none" else openssl(f"dgst -sha{alg[2:]} -sign key.pem", message)
    return f"{message.decode()}.{encode(signature)}"


def client(cluster, service):
    keys = {"aws_access_key_id": cluster.access_key, "aws_secret_access_key": cluster.secret_key}
    config = Config(retries={"total_max_attempts": 1})
    return boto3.client(service, cluster.region, endpoint_url=cluster.endpoints[0], config=config, **keys)


def allow(**elements):
    return json.dumps({"Version": "2012-10-17", "Statement": {"Effect": "Allow"} | elements})


@functools.cache
def prepare(cluster):
    """Creates the provider and the role, and returns a function that presents a token."""
    iam, sts = client(cluster, "iam"), client(cluster, "sts")
    iam.create_open_id_connect_provider(Url=ISSUER, ClientIDList=["ashlar"])
    condition = {
        "StringEquals": {f"{PROVIDER}:sub": SUBJECT, f"{PROVIDER}:aud": "ashlar"},
        "ForAnyValue:StringEquals": {f"{PROVIDER}:groups": "ml"},
    }
    trust = allow(Action="sts:AssumeRoleWithWebIdentity", Principal={"Federated": PROVIDER_ARN}, Condition=condition)
    iam.create_role(RoleName="pod", AssumeRolePolicyDocument=trust)
    home = allow(Action="s3:PutObject", Resource="arn:aws:s3:::models/${" + PROVIDER + ":sub}/*")
    iam.put_role_policy(RoleName="pod", PolicyName="home", PolicyDocument=home)
    cluster.client().create_bucket(Bucket="models")
    return lambda jwt, role=ROLE: sts.assume_role_with_web_identity(
        RoleArn=role, RoleSessionName="job", WebIdentityToken=jwt
    )


@check
def an_sdk_needs_only_a_token_file(cluster):
    prepare(cluster)
    Path("token").write_text(token() + "\n")
    environment = {
        "HOME": str(Path.cwd()),
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_ENDPOINT_URL": cluster.endpoints[0],
        "AWS_DEFAULT_REGION": cluster.region,
        "AWS_ROLE_ARN": ROLE,
        "AWS_WEB_IDENTITY_TOKEN_FILE": "token",
    }
    program = "import boto3, sys\nfor key in sys.argv[1:]: boto3.client('s3').put_object(Bucket='models', Key=key)"
    command = [sys.executable, "-c", program, f"{SUBJECT}/a", "other/a"]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60, check=False)
    assert "(AccessDenied) when calling the PutObject" in done.stderr, done.stderr[-400:]
    equal([one["Key"] for one in cluster.client().list_objects_v2(Bucket="models")["Contents"]], [f"{SUBJECT}/a"])


@check
def signature_algorithm_issuer_audience_and_time_are_checked(cluster):
    assume = prepare(cluster)
    equal(assume(token(aud="ashlar"))["SubjectFromWebIdentityToken"], SUBJECT)
    altered = token().rpartition(".")[0] + "." + token(sub="other").rpartition(".")[2]
    claims = [{"iss": f"{ISSUER}/x"}, {"aud": "k8s"}, {"aud": []}, {"exp": None}, {"nbf": time.time() + 300}]
    claims += [{"azp": "k8s"}, {"azp": {}}, {"iat": time.time() + 300}, {"iat": "soon"}]
    equal(assume(token(aud="account", azp="ashlar", iat=time.time() + 30))["Audience"], "ashlar")
    for jwt in ["garbage", altered, *map(token, ["none", "HS256", "RS512"]), *(token(**one) for one in claims)]:
        refused(400, "InvalidIdentityToken", assume, jwt)
    refused(400, "ExpiredTokenException", assume, token(exp=time.time() - 120))


@check
def the_trust_policy_and_the_provider_decide(cluster):
    assume = prepare(cluster)
    refused(403, "AccessDenied", assume, token(sub="other", SUB=SUBJECT))
    refused(403, "AccessDenied", assume, token(groups=["a"]))
    refused(403, "AccessDenied", assume, token(), f"{ROLE}2")
    client(cluster, "iam").delete_open_id_connect_provider(OpenIDConnectProviderArn=PROVIDER_ARN)
    refused(400, "InvalidIdentityToken", assume, token())


class Issuer(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        documents = {
            "/.well-known/openid-configuration": {"issuer": ISSUER, "jwks_uri": f"{ISSUER}/keys"},
            "/keys": {
                "keys": [{"kty": "RSA", "use": "sig", "alg": "RS256", "kid": "1", "e": "AQAB", "n": encode(modulus())}]
            },
        }
        body = json.dumps(documents[self.path]).encode()
        self.send_response_only(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


def start_issuer():
    openssl(
        "req -x509 -newkey rsa:2048 -nodes -keyout key.pem -out cert.pem -subj /CN=issuer"
        " -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=critical,CA:FALSE"
    )
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain("cert.pem", "key.pem")
    server = http.server.HTTPServer(("127.0.0.1", PORT), Issuer)
    server.socket = tls.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()


def run_on_node(directory):
    facts = ROOT | {"endpoints": [f"http://{launcher.S3}"], "region": "us-east-1", "nodes": []}
    Path("facts.json").write_text(json.dumps(facts))
    with launcher.server(directory, settings='s3.outbound_allow = ["127.0.0.1"]\ns3.outbound_ca_file = "cert.pem"'):
        sys.argv[1] = "facts.json"
        main()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(prefix="ashlar-oidc-") as directory, contextlib.chdir(directory):
        start_issuer()
        run_on_node(directory)
