// The entry point: sign-in, navigation, theme and keyboard shortcuts.

import { keysPage, policiesPage, usersPage } from "./access.js";
import { accountsPage } from "./accounts.js";
import { get, json, me } from "./api.js";
import { bucketsPage } from "./buckets.js";
import { changesPage } from "./changes.js";
import { fill, h, icon } from "./dom.js";
import { encryptionPage } from "./encryption.js";
import { show } from "./forms.js";
import { groupsPage } from "./groups.js";
import { historyPage } from "./history.js";
import { jobsPage } from "./jobs.js";
import { migrationPage } from "./migration.js";
import { nodesPage } from "./nodes.js";
import { objectsPage } from "./objects.js";
import { overviewPage } from "./overview.js";
import { requestsPage } from "./requests.js";
import { searchPage } from "./search.js";
import { settingsPage } from "./settings.js";
import { returnFromProvider, showSignIn } from "./sign-in.js";
import { targetsPage } from "./targets.js";
import { button, empty, facts, link } from "./ui.js";

const PAGES = [
  { path: "overview", group: "Cluster", title: "Overview", symbol: "overview", render: overviewPage },
  { path: "nodes", group: "Cluster", title: "Nodes and disks", symbol: "node", render: nodesPage },
  { path: "jobs", group: "Cluster", title: "Jobs", symbol: "job", render: jobsPage },
  { path: "requests", group: "Cluster", title: "Requests", symbol: "list", render: requestsPage },
  { path: "migration", group: "Cluster", title: "Migration", symbol: "move", render: migrationPage },
  { path: "buckets", group: "Storage", title: "Buckets", symbol: "bucket", render: bucketsPage },
  { path: "buckets/objects", render: objectsPage },
  { path: "buckets/search", render: searchPage },
  { path: "buckets/changes", render: changesPage },
  { path: "buckets/history", render: historyPage },
  { path: "buckets/settings", render: settingsPage },
  { path: "encryption", group: "Storage", title: "KMS keys", symbol: "lock", render: encryptionPage },
  { path: "targets", group: "Storage", title: "Targets", symbol: "bell", render: targetsPage },
  { path: "accounts", group: "Access", title: "Accounts and usage", symbol: "account", render: accountsPage },
  { path: "users", group: "Access", title: "Users", symbol: "user", render: usersPage },
  { path: "groups", group: "Access", title: "Groups", symbol: "group", render: groupsPage },
  { path: "keys", group: "Access", title: "Access keys", symbol: "key", render: keysPage },
  { path: "policies", group: "Access", title: "Policies", symbol: "policy", render: policiesPage },
];

const app = document.getElementById("app");
const main = h("main", { tabindex: -1 });
const menu = () => PAGES.filter(({ group }) => group && (group !== "Cluster" || me.can_view_cluster));
const brand = () => h(".brand", h("img", { src: "logo.svg", alt: "" }), "Ashlar");
const closeDialogs = () => document.querySelectorAll("dialog").forEach((dialog) => dialog.close());

async function enter() {
  Object.assign(me, await json("GET", "session"), await get("/whoami"));
  const entry = ({ path, symbol, title }) => h("a", { href: link(path) }, icon(symbol), title);
  const groups = Object.entries(Object.groupBy(menu(), ({ group }) => group));
  const footer = h(
    "footer",
    h(".caller", { title: me.arn }, h("strong", me.arn.split(/[:/]/).at(-1)), h("small", `${me.node} · ${me.version}`)),
    button("Switch theme", switchTheme, { style: "quiet", symbol: "theme" }),
    button("Sign out", signOut, { style: "quiet", symbol: "exit" }),
  );
  // Only narrow screens show this button.
  const expand = (isOpen) => (toggle.ariaExpanded = String(isOpen));
  const toggle = button("Menu", () => expand(toggle.ariaExpanded === "false"), { style: "menu", symbol: "menu" });
  expand(false);
  const navigation = h(
    "nav",
    { onclick: () => expand(false) },
    groups.map(([group, pages]) => [h("small", group), pages.map(entry)]),
  );
  fill(app, h(".shell", h("aside", brand(), toggle, navigation, footer), main));
  route();
}

function route() {
  if (!main.isConnected) return;
  const [name, search] = location.hash.slice(2).split("?");
  const path = name || menu()[0].path;
  for (const entry of app.querySelectorAll("nav a"))
    entry.ariaCurrent = link(path).startsWith(entry.hash) ? "page" : null;
  closeDialogs();
  const content = PAGES.find((page) => page.path === path)?.render(Object.fromEntries(new URLSearchParams(search)));
  fill(main, content ?? empty("alert", "Page not found", "Choose a page from the menu."));
  main.focus({ preventScroll: true });
  scrollTo(0, 0);
}

function signIn(message) {
  closeDialogs();
  showSignIn(app, brand(), message, enter);
}

async function signOut() {
  await json("DELETE", "session");
  location.replace(location.pathname);
}

function switchTheme() {
  const { dataset } = document.documentElement;
  const isDark = dataset.theme ? dataset.theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  localStorage.theme = dataset.theme = isDark ? "light" : "dark";
}

let previousKey;
function shortcut(event) {
  const isModified = event.ctrlKey || event.metaKey || event.altKey;
  if (isModified || !main.isConnected || event.target.closest("input, textarea, select, dialog")) return;
  const target = previousKey === "g" && menu().find(({ path }) => path[0] === event.key);
  previousKey = target ? null : event.key;
  if (target) {
    location.hash = link(target.path);
  } else if (event.key === "/") {
    event.preventDefault();
    main.querySelector("[type=search]")?.focus();
  } else if (event.key === "?") {
    const keys = [
      ...menu().map(({ path, title }) => [`g ${path[0]}`, title]),
      ["/", "Filter"],
      ["Esc", "Close a dialog"],
    ];
    show("Keyboard shortcuts", facts(keys.map(([key, effect]) => [h("code", key), effect])));
  }
}

document.documentElement.dataset.theme = localStorage.theme ?? "";
addEventListener("hashchange", route);
addEventListener("keydown", shortcut);
addEventListener("session-ended", () => main.isConnected && signIn("Your session has ended. Sign in again."));
returnFromProvider()
  .then(enter)
  .catch((error) => signIn(error.status === 401 ? null : error.message));
