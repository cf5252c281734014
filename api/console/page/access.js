// All that one user can reach: through own grants, roles and patterns, in all permission tables.
// @ts-check

/** @typedef {{ namespaces: string, rights: string[] }} Grant */
/** @typedef {{ has_password: boolean, roles: string[] }} User */
/** @typedef {{ namespace: string | null, closed: boolean, users: Record<string, User>, roles: Record<string, Grant[]> }} Table */
/** @typedef {{ scope: string | null, role: string, grant: Grant }} Held */

/**
 * Returns whether a table has an account of its own with a name. Without a password, a namespace's user is the cluster's one.
 * @param {Table} table
 * @param {string} name
 */
export const isAccount = ({ namespace, users }, name) => namespace !== null && Object.hasOwn(users, name) && users[name].has_password;

/**
 * Returns the name under which a user of a table logs in.
 * @param {Table} table
 * @param {string} name
 */
export const loginOf = (table, name) => (isAccount(table, name) ? `${table.namespace}/${name}` : name);

/**
 * Returns the grants of the user with a login.
 * @param {Table[]} tables
 * @param {string} login
 * @returns {Held[]}
 */
export function grantsOf(tables, login) {
  return tables.flatMap((table) => {
    const { namespace: scope, users, roles } = table;
    const held = Object.entries(users).flatMap(([name, user]) => (loginOf(table, name) === login ? user.roles : []));
    return held.flatMap((role) => {
      const root = scope && role === "root" ? [{ namespaces: scope, rights: ["admin"] }] : [];
      return [...root, ...(Object.hasOwn(roles, role) ? roles[role] : [])].map((grant) => ({ scope, role, grant }));
    });
  });
}

/**
 * Returns whether a pattern such as `team-a.*` covers a namespace.
 * @param {string} pattern
 * @param {string} name
 */
export function covers(pattern, name) {
  const [first, ...parts] = pattern.split("*");
  const last = parts.pop();
  if (last === undefined) return first === name;
  let at = first.length;
  for (const part of parts) {
    const found = name.indexOf(part, at);
    if (found < 0) return false;
    at = found + part.length;
  }
  return name.startsWith(first) && name.endsWith(last) && at + last.length <= name.length;
}
