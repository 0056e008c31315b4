// The sign-in page: an access key, an LDAP password or an OpenID Connect provider.

import { json } from "./api.js";
import { fill, h } from "./dom.js";
import { field, form } from "./forms.js";
import { button, notice } from "./ui.js";

const NAME = { required: true, autocomplete: "username" };
const SECRET = { required: true, type: "password", autocomplete: "current-password" };

const KEY = {
  offer: "Use an access key",
  hint: "Use the same key as in your S3 client.",
  fields: () => [
    field("Access key", "access_key", NAME),
    field("Secret key", "secret_key", SECRET),
    h("details", h("summary", "Temporary credentials"), field("Session token", "token")),
  ],
  submit: ({ access_key, secret_key, token }) =>
    json("POST", "session", { access_key: access_key.trim(), secret_key, session_token: token.trim() || null }),
};

const LDAP = {
  offer: "Use a directory account",
  hint: "Use your directory (LDAP) account.",
  fields: () => [field("User name", "username", NAME), field("Password", "password", SECRET)],
  submit: ({ username, password }) => json("POST", "sign-on", { ldap: { username: username.trim(), password } }),
};

/** Shows the page in `app`, and calls `enter` once there is a session. */
export async function showSignIn(app, brand, message, enter) {
  const page = h("main.sign-in");
  document.title = "Sign in · Ashlar";
  fill(app, page);
  // Keys must work even if the node cannot list its providers.
  const { oidc, ldap } = await json("GET", "sign-on").catch(() => ({}));
  const render = (method, warning) => {
    const other = method === KEY ? LDAP : KEY;
    const redirect = () => leaveForProvider().catch((error) => render(method, error.message));
    const content = [
      brand,
      h("h1", "Sign in"),
      warning && notice(warning, "warn"),
      !isSecureContext && notice("This connection is not encrypted. Use HTTPS outside a trusted network.", "warn"),
      oidc && button(`Continue with ${oidc}`, redirect, { style: "primary" }),
      h("p.muted", method.hint),
      method.fields(),
    ];
    const controls = [
      h(oidc ? "button.plain" : "button.primary", "Sign in"),
      ldap && button(other.offer, () => render(other), { style: "quiet" }),
    ];
    const submit = (values) => method.submit(values).then(enter);
    fill(page, form(content, controls, submit));
    page.querySelector("input").focus();
  };
  render(ldap ? LDAP : KEY, message);
}

async function leaveForProvider() {
  const { url } = await json("POST", "sign-on/oidc");
  sessionStorage.returnTo = location.hash;
  location.assign(url);
}

/** Completes the sign-in if the provider has just sent the browser back. */
export async function returnFromProvider() {
  const { state, code, error } = Object.fromEntries(new URLSearchParams(location.search));
  if (!state) return;
  history.replaceState(null, "", location.pathname + (sessionStorage.returnTo ?? ""));
  delete sessionStorage.returnTo;
  // Anyone can write such a link, so free text from it is not shown.
  const reason = error?.match(/^[a-z_]{1,40}$/)?.[0] ?? "no reason given";
  if (!code) throw new Error(`The identity provider refused the sign-in (${reason}).`);
  await json("POST", "sign-on", { oidc: { state, code } });
}
