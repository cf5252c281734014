// The dialogs that change users, roles and grants. A `scope` is the namespace of a permission table, or null for the cluster's.

import { isAccount } from "./access.js";
import { duet } from "./api.js";
import { ask } from "./dialog.js";
import { h } from "./dom.js";
import { data } from "./duet/encoding.js";
import { excerpt } from "./values.js";
import { list } from "./words.js";

const PERMISSIONS = [["read", "Read"], ["write", "Write"], ["admin", "Administer"]];

/** Returns the user whose own grants a role has, or else the role. */
export const holderOf = (role) => (role.startsWith("user:") ? { user: role.slice("user:".length) } : { role });

export const qualified = (scope, name) => (scope ? `${scope}/${name}` : name);

/** Describes the keys of a grant. */
export function keysOf({ key, prefix, from, to }) {
  const shown = (text) => h("bdi.mono", excerpt(data(text)));
  if (key !== undefined) return ["only ", shown(key)];
  if (prefix !== undefined) return ["prefix ", shown(prefix)];
  return from === undefined ? "all keys" : ["from ", shown(from), to !== undefined && [" to before ", shown(to)]];
}

const allTables = async () => (await duet.request("GET", "/v1/rights")).tables;

/** Returns whether a table has a user or a role. */
const has = async (scope, kind, name) => (await allTables()).some((table) => table.namespace === (scope || null) && Object.hasOwn(table[kind], name));

/** Returns the name for a grant to a user. In a namespace with the account `carts/ada`, the name `ada` would mean that account. */
function granteeOf(tables, login, namespaces) {
  const own = tables.find((table) => table.namespace === namespaces);
  const name = login.slice(`${namespaces}/`.length);
  if (own && login.startsWith(`${namespaces}/`) && isAccount(own, name)) return name;
  if (own && isAccount(own, login)) {
    throw new Error(`${namespaces} has an account of its own with this name. To grant to it, type ${namespaces}/${login}. For the cluster's user, grant to a role`);
  }
  const other = tables.find((table) => login.startsWith(`${table.namespace}/`) && isAccount(table, login.slice(table.namespace.length + 1)));
  if (other) throw new Error(`the account ${login} can have grants only for ${other.namespace}`);
  return login;
}

/** Returns a warning if no visible user or role has this name. The server accepts any name, so a typo would go unnoticed. */
function warningIfUnknown(tables, kind, name) {
  if (tables.some((table) => Object.hasOwn(table[`${kind}s`], name))) return "";
  const effect = kind === "user" ? "The grant applies to any certificate or cluster login with this name." : "The grant applies once a user has this role.";
  return ` No ${kind} ${name} was listed before, so check the spelling. ${effect}`;
}

/** @param {() => void} changed Is called after each change. */
export function permissionDialogs(changed) {
  async function send(result, method, parts, scope, body) {
    // A browser would shorten such a path to another route.
    if (parts.some((part) => /^\.\.?$/.test(part))) throw new Error("the console cannot use the names . and ..; use the command line");
    await duet.request(method, `/v1/${parts.map(encodeURIComponent).join("/")}`, body, { in: scope || null });
    changed();
    return result;
  }
  const scopeField = (form, scopes) => form.choice("scope", "Belongs to", scopes.map((scope) => [scope ?? "", scope ?? "the cluster"]));
  const passwordField = (form, more) => form.text("password", "Password", { type: "password", autocomplete: "new-password", ...more });
  const remove = (action, text, run, hasHappened, confirm) =>
    ask({ title: `${action}?`, action, danger: true, confirm, body: () => h("p", text), run, hasHappened, closed: changed });

  return {
    addUser(scopes) {
      const hint = "Without a password, a certificate with this name proves the user.";
      const body = (form) => [form.text("name", "Name", { required: true }), passwordField(form, { hint }), scopeField(form, scopes)];
      let isChecked = false;
      const run = async ({ name, password, scope }, form) => {
        isChecked &&= form.isInDoubt;
        // The same request would replace the password of an existing user.
        if (!isChecked && (await has(scope, "users", name))) throw new Error(`the user ${name} exists already`);
        isChecked = true;
        return send(`Added the user ${name}.`, "PUT", ["users", name], scope, { password: password || undefined });
      };
      ask({ title: "New user", action: "Add the user", values: { scope: scopes[0] ?? "" }, body, run });
    },

    setPassword(scope, name) {
      const body = (form) => passwordField(form, { required: true, hint: "A new password ends all logins of this user." });
      const run = ({ password }) => send("Saved the password.", "PUT", ["users", name], scope, { password });
      ask({ title: `New password for ${qualified(scope, name)}`, action: "Save", body, run });
    },

    deleteUser(scope, name) {
      const text = `This deletes ${name} from ${scope ? `the namespace ${scope}` : "the cluster and its namespaces"}, with the password and the roles there.`;
      remove("Delete the user", text, () => send(`Deleted the user ${name}.`, "DELETE", ["users", name], scope), async () => !(await has(scope, "users", name)), name);
    },

    addRole(scopes) {
      const body = (form) => [form.text("name", "Name", { required: true }), scopeField(form, scopes)];
      const run = ({ name, scope }) => send(`Added the role ${name}.`, "PUT", ["roles", name], scope);
      ask({ title: "New role", action: "Add the role", values: { scope: scopes[0] ?? "" }, body, run, hasHappened: ({ name, scope }) => has(scope, "roles", name) });
    },

    deleteRole(scope, name, users) {
      const text = `This deletes the role ${name} with its grants. ${users.length ? `It is taken from ${list(users)}.` : "No user has it."}`;
      remove("Delete the role", text, () => send(`Deleted the role ${name}.`, "DELETE", ["roles", name], scope), async () => !(await has(scope, "roles", name)), name);
    },

    chooseRoles(scope, user, roles, held) {
      const values = roles.map((role) => held.includes(role));
      const body = (form) => (roles.length ? roles.map((role, at) => form.check(at, role)) : h("p", "There are no roles yet."));
      const run = async (wanted) => {
        for (const [at, role] of roles.entries()) {
          if (wanted[at] !== values[at]) values[at] = await send(wanted[at], wanted[at] ? "PUT" : "DELETE", ["users", user, "roles", role], scope);
        }
        return `Saved the roles of ${user}.`;
      };
      ask({ title: `Roles of ${qualified(scope, user)}`, action: "Save", values, body, run });
    },

    grant() {
      const body = (form) => [
        h("div.fields", form.choice("kind", "To", [["user", "a user"], ["role", "a role"]]), form.text("name", `Name of the ${form.values.kind}`, { required: true })),
        form.text("namespaces", "Namespaces", { required: true, hint: "A name, or a pattern such as team-a.*" }),
        form.text("prefix", "Key prefix", { placeholder: "all keys" }),
        h("div.filters", { role: "group", "aria-label": "Permissions" }, PERMISSIONS.map(([name, text]) => form.check(name, text))),
      ];
      const run = async ({ kind, name, namespaces, prefix, ...ticked }) => {
        const rights = PERMISSIONS.map(([name]) => name).filter((name) => ticked[name]);
        if (rights.length === 0) throw new Error("choose at least one permission");
        const tables = await allTables();
        const grantee = kind === "user" ? granteeOf(tables, name, namespaces) : name;
        const result = `Granted to ${name}.${warningIfUnknown(tables, kind, grantee)}`;
        return send(result, "POST", ["grant"], null, { [kind]: grantee, grant: { namespaces, rights, prefix: prefix || undefined } });
      };
      ask({ title: "New grant", action: "Grant", values: { kind: "user", read: true }, body, run });
    },

    revoke(role, grant, name) {
      const holder = holderOf(role);
      const text = [`This takes ${list(grant.rights)} from ${name}, for `, keysOf(grant), ` in ${grant.namespaces}. Grants for a part of these keys lose the same permissions.`];
      const isHeld = ({ roles }) => Object.hasOwn(roles, role) && roles[role].some((other) => JSON.stringify(other) === JSON.stringify(grant));
      remove("Revoke the grant", text, () => send("Revoked.", "POST", ["revoke"], null, { ...holder, grant }), async () => !(await allTables()).some(isHeld));
    },
  };
}
