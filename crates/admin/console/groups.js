// The groups of the caller's account.

import { policyCard, principalTable } from "./access.js";
import { get, post } from "./api.js";
import { h, icon } from "./dom.js";
import { ask, confirm, field, show } from "./forms.js";
import { button, createButton, empty, heading, listCard, region, rowButton } from "./ui.js";

export function groupsPage() {
  const render = (groups) =>
    groups.length
      ? principalTable("group", groups, showGroup, "The group must have no members or policies.")
      : empty("group", "No groups yet", "A group's policies apply to all of its members.");
  const list = region(() => get("/groups"), render);
  return [heading("Groups", "Users who share policies", createButton("Create group", create)), h(".card", list)];
}

function create() {
  const submit = async ({ name }) => {
    await post("/groups/create", { name });
    return () => showGroup(name);
  };
  ask({ title: "Create a group", content: field("Name", "name", { required: true }), verb: "Create", submit });
}

function showGroup(group) {
  const add = () =>
    ask({
      title: `Add a member to ${group}`,
      content: field("User", "user", { required: true }),
      verb: "Add",
      submit: ({ user }) => post("/groups/add-member", { group, user }),
    });
  const remove = (user) =>
    confirm("Remove", user, "The group's policies stop applying to this user immediately.", () =>
      post("/groups/remove-member", { group, user }),
    );
  const member = (user) => [h("span.name", icon("user"), user), rowButton("Remove", user, () => remove(user))];
  const render = (details) => [
    listCard("Members", button("Add member", add), details.members.map(member), "The group has no members."),
    policyCard("group", group, details),
  ];
  const content = region(() => get("/groups/get", { name: group }), render);
  show(group, content, "drawer");
}
