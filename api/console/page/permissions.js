// Users, roles and grants, as far as the user may see them.

import { covers, grantsOf, isAccount, loginOf } from "./access.js";
import { Live, duet } from "./api.js";
import { ask } from "./dialog.js";
import { h } from "./dom.js";
import { holderOf, keysOf, permissionDialogs, qualified } from "./grants.js";
import { action, card, heading, remember, searchField, waiting } from "./parts.js";
import { ranked, table } from "./table.js";
import { count, list } from "./words.js";

const ROWS = 200;
const GRANT = [["Namespaces"], ["Permissions"], ["Keys"]];

const tags = (names) => h("span.tags", names.map((name) => h("bdi.tag.plain", name)));
const grantCells = (grant) => [h("bdi.mono", grant.namespaces), tags(grant.rights), keysOf(grant)];
const isShared = (role) => "role" in holderOf(role);
const owner = (scope) => (scope ? h("bdi", scope) : h("span.quiet", "the cluster"));

export function permissionsPage({ filter = "" }, latest) {
  const live = new Live(3000, async () => {
    const [me, { tables }] = await Promise.all(["whoami", "rights"].map((path) => duet.request("GET", `/v1/${path}`)));
    return { me, tables };
  });
  const dialogs = permissionDialogs(() => live.refresh());
  const matches = (...names) => names.some((name) => name?.toLowerCase().includes(filter.trim().toLowerCase()));

  /** Returns the grants of the users that the filter names, also those through a role. */
  function heldByMatches(tables) {
    const logins = new Set(tables.flatMap((table) => Object.keys(table.users).map((name) => loginOf(table, name))).filter((login) => filter && matches(login)));
    return [...logins].flatMap((login) => grantsOf(tables, login));
  }

  function showAccess(login, scope) {
    const body = () => {
      const { me, tables } = live.value;
      const names = latest().namespaces.map(({ name }) => name).filter((name) => name !== "_system" && (!scope || name === scope));
      const row = ({ scope, role, grant }, at) => {
        const reached = names.filter((name) => covers(grant.namespaces, name));
        const pattern = grant.namespaces.includes("*") && h("small.quiet", ` ${list(reached, 9) || "none yet"}`);
        return [at, [h("bdi.mono", grant.namespaces), pattern], tags(grant.rights), keysOf(grant), isShared(role) ? `the role ${qualified(scope, role)}` : "its own grant"];
      };
      const rows = grantsOf(tables, login).map(row);
      const open = me.closed ? [] : names.filter((name) => !tables.some((table) => table.namespace === name && table.closed));
      return [
        rows.length ? table("Access", [...GRANT, ["Through"]], rows) : h("p.quiet", "The user has no grants."),
        open.length > 0 && h("p.notice.warning", `The cluster is open, so the user also reads and writes ${list(open, 9)}.`),
        !me.admin && h("p.quiet", "You see only the grants of the namespaces that you administer."),
      ];
    };
    ask({ title: `What ${login} can reach`, isWide: true, body });
  }

  function users(own) {
    const { namespace: scope, users, roles } = own;
    const row = ([name, { has_password, roles: held }]) => {
      const full = qualified(scope, name);
      const offered = [...new Set([...Object.keys(roles), ...held, ...(scope ? ["root"] : [])])].filter(isShared);
      const actions = [
        action("Access", `Access of ${full}`, () => showAccess(loginOf(own, name), isAccount(own, name) && scope)),
        action("Roles", `Roles of ${full}`, () => dialogs.chooseRoles(scope, name, offered, held)),
        // With a password, a namespace's user would become a separate account, and the present holder would lose the grants.
        (has_password || !scope) && action("Password", `Password of ${full}`, () => dialogs.setPassword(scope, name)),
        action("Delete", `Delete the user ${full}`, () => dialogs.deleteUser(scope, name)),
      ];
      const isClusterUser = scope && !has_password && live.value.tables.some((it) => !it.namespace && Object.hasOwn(it.users, name));
      const label = [h("bdi", loginOf(own, name)), isClusterUser && h("span.quiet", ` (the cluster user's permissions in ${scope})`)];
      return [full, label, owner(scope), has_password ? "password" : scope ? "certificate or cluster login" : "certificate", tags(held.filter(isShared)), actions];
    };
    return Object.entries(users).filter(([name, user]) => matches(qualified(scope, name), ...user.roles)).map(row);
  }

  function roles(own, held) {
    const { namespace: scope, users, roles } = own;
    const row = ([name, grants]) => {
      const [full, holders] = [qualified(scope, name), Object.keys(users).filter((user) => users[user].roles.includes(name))];
      const remove = action("Delete", `Delete the role ${full}`, () => dialogs.deleteRole(scope, name, holders));
      return [full, h("bdi", name), owner(scope), h("bdi", list(holders.map((user) => loginOf(own, user))) || "no user"), ranked(grants.length), remove];
    };
    return Object.entries(roles).filter(([name]) => isShared(name) && (matches(name, scope) || held.some((it) => it.scope === scope && it.role === name))).map(row);
  }

  function grants(own, held) {
    const { namespace: scope, roles } = own;
    const row = (role, grant) => {
      const [[kind, holder]] = Object.entries(holderOf(role));
      const name = kind === "user" ? loginOf(own, holder) : qualified(scope, holder);
      const revoke = action("Revoke", `Revoke ${grant.namespaces} from ${name}`, () => dialogs.revoke(role, grant, name));
      return [JSON.stringify([scope, role, grant]), [h("bdi", name), h("span.quiet", ` ${kind}`)], ...grantCells(grant), revoke];
    };
    const isNamespace = latest().namespaces.some(({ name }) => name === filter.trim());
    const isShown = (role, grant) => matches(role, grant.namespaces) || (isNamespace && covers(grant.namespaces, filter.trim())) || held.some((it) => it.grant === grant);
    return Object.entries(roles).flatMap(([role, all]) => all.filter((grant) => isShown(role, grant)).map((grant) => row(role, grant)));
  }

  function section(title, button, onclick, columns, rows) {
    return h(
      "section.card.stacked",
      { key: title, "aria-label": title },
      h("div.heading", h("h2", title), h("button", { onclick }, button)),
      rows.length ? table(title, [...columns, ["Actions", "actions"]], rows, { most: ROWS }) : h("p.quiet", `No ${title.toLowerCase()} ${filter ? "match" : "yet"}.`),
      rows.length > ROWS && h("p.quiet", `Filter by name to find the other ${count(rows.length - ROWS)}.`),
    );
  }

  function content({ me, tables }, namespaces) {
    const scopes = [...(me.admin ? [null] : []), ...namespaces.map(({ name }) => name).filter((name) => name !== "_system")];
    const closed = tables.filter((it) => it.closed).map((it) => it.namespace);
    const open = `The cluster is open: every user reads and writes every namespace${closed.length ? ` except ${list(closed)}` : ""}. To enforce all grants, run `;
    const held = heldByMatches(tables);
    const own = me.grants.map((grant, at) => [at, ...grantCells(grant)]);
    return [
      me.closed ? h("p.quiet", "The cluster is closed: each user has only the granted permissions.") : h("p.notice.warning", open, h("code", "duet grant --closed"), "."),
      !me.admin && card("Your permissions", own.length ? table("Your permissions", GRANT, own) : h("p.quiet", "You have no grants.")),
      me.admin || me.grants.some((grant) => grant.rights.includes("admin"))
        ? [
            section("Users", "New user", () => dialogs.addUser(scopes), [["Name"], ["Belongs to"], ["Proof", "wide"], ["Roles"]], tables.flatMap(users)),
            section("Roles", "New role", () => dialogs.addRole(scopes), [["Name"], ["Belongs to"], ["Users"], ["Grants", "number wide"]], tables.flatMap((it) => roles(it, held))),
            section("Grants", "New grant", dialogs.grant, [["To"], ...GRANT], tables.flatMap((it) => grants(it, held))),
          ]
        : h("p", "To manage users, you need the permission admin for a namespace."),
    ];
  }

  const view = ({ namespaces }) => [
    heading("Users and permissions", searchField("Filter by name", filter, (text) => remember({ filter: (filter = text) }))),
    (live.error || !live.value) && waiting(live),
    live.value && content(live.value, namespaces),
  ];
  return { view, leave: () => live.stop() };
}
