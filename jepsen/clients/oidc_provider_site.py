"""An OpenID Connect provider, django-oidc-provider: oidc_provider_site.py PORT [CERTIFICATE KEY].

It reads `site.json` in the working directory, and keeps its database there.
"""

import json
import ssl
import sys
from pathlib import Path

import django
from django.conf import settings
from django.core.management import call_command
from django.core.servers.basehttp import ThreadedWSGIServer, WSGIRequestHandler
from django.core.wsgi import get_wsgi_application
from django.urls import include, path

LOGIN = {"registration/login.html": "<form method=post>{% csrf_token %}{{ form }}<button>Log in</button></form>"}
LOADERS = [("django.template.loaders.locmem.Loader", LOGIN), "django.template.loaders.app_directories.Loader"]
urlpatterns = []


def site():
    return json.loads(Path("site.json").read_text())


def add_claims(id_token, **_):
    return id_token | site()["claims"]


def serve(port, *certificate):
    settings.configure(
        SECRET_KEY=site()["secret"],
        SITE_URL=site()["issuer"],
        ALLOWED_HOSTS=["127.0.0.1"],
        CSRF_TRUSTED_ORIGINS=[site()["issuer"]],
        ROOT_URLCONF=__name__,
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "site.db"}},
        INSTALLED_APPS=[*(f"django.contrib.{app}" for app in ("auth", "contenttypes", "sessions")), "oidc_provider"],
        MIDDLEWARE=[
            "django.middleware.common.CommonMiddleware",
            "django.contrib.sessions.middleware.SessionMiddleware",
            "django.contrib.auth.middleware.AuthenticationMiddleware",
        ],
        TEMPLATES=[{"BACKEND": "django.template.backends.django.DjangoTemplates", "OPTIONS": {"loaders": LOADERS}}],
        PASSWORD_HASHERS=["django.contrib.auth.hashers.MD5PasswordHasher"],
        OIDC_IDTOKEN_PROCESSING_HOOK=f"{__name__}.add_claims",
        OIDC_GRANT_TYPE_PASSWORD_ENABLE=True,
    )
    django.setup()
    urlpatterns.extend([path("accounts/", include("django.contrib.auth.urls")), path("", include("oidc_provider.urls"))])
    if not Path("site.db").exists():
        populate()
    server = ThreadedWSGIServer(("127.0.0.1", int(port)), WSGIRequestHandler)
    server.set_app(get_wsgi_application())
    if certificate:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(*certificate)
        server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
    server.serve_forever()


def populate():
    from django.contrib.auth.models import User
    from oidc_provider.models import Client, ResponseType

    call_command("migrate", verbosity=0)
    call_command("creatersakey")
    User.objects.create_user("ann", password=site()["password"])
    for name, kind, secret in ("ashlar", "confidential", site()["secret"]), ("public", "public", ""):
        client = Client(client_id=name, client_type=kind, client_secret=secret, reuse_consent=False)
        client.redirect_uris = site()["redirect_uris"]
        client.save()
        client.response_types.add(ResponseType.objects.get(value="code"))


if __name__ == "__main__":
    serve(*sys.argv[1:])
