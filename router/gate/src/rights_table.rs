//! Changes of a rights table.

use duet_proto::{
    Error, Grant, Grantee, NamespaceName, PasswordHash, RightsChange, RightsFault, RightsTable, User, limits,
    readable::size,
};

use crate::privileges::{has_no_key, normal};

/// The highest cost of a password's hash. Each step doubles the time of a login, which is about a second at this one.
const COST: u8 = 14;

/// Returns a rights table after a change. `name` is its namespace, or `None` for the cluster. If nothing changes, the revision
/// stays.
///
/// # Errors
/// [`Error::Rights`], or [`Error::InvalidRequest`] for a change that is never valid.
pub fn changed(
    before: &RightsTable,
    name: Option<&NamespaceName>,
    change: &RightsChange,
) -> Result<RightsTable, Error> {
    let mut table = before.clone();
    match change.clone() {
        RightsChange::SetClosed(closed) => table.closed = closed,
        RightsChange::AddUser(user, _) if table.users.contains_key(&user) => Err(RightsFault::UserExists(user))?,
        RightsChange::AddUser(user, password) => drop(table.users.insert(user, User { password, ..User::default() })),
        RightsChange::DeleteUser(user) => {
            // Another user with this name must not find the grants.
            delete_role(&mut table, &Grantee::User(user.clone()).role());
            table.users.remove(&user).ok_or(RightsFault::UserNotFound(user))?;
        }
        RightsChange::SetPassword(user, password) => find(&mut table, user)?.password = password,
        RightsChange::AddRole(role) if table.roles.contains_key(&role) => Err(RightsFault::RoleExists(role))?,
        RightsChange::AddRole(role) => drop(table.roles.insert(role, Vec::new())),
        RightsChange::DeleteRole(role) if !table.roles.contains_key(&role) => Err(RightsFault::RoleNotFound(role))?,
        RightsChange::DeleteRole(role) => delete_role(&mut table, &role),
        RightsChange::GiveRole { user, role } => {
            let exists = table.roles.contains_key(&role) || role == RightsTable::ROOT && name.is_some();
            let user = find(&mut table, user)?;
            user.roles.insert(if exists { role } else { Err(RightsFault::RoleNotFound(role))? });
        }
        RightsChange::TakeRole { user, role } => {
            find(&mut table, user)?.roles.take(&role).ok_or(RightsFault::RoleNotGiven(role))?;
        }
        RightsChange::Grant { to, grant, replaces } => add_grant(&mut table, to, grant, replaces)?,
        RightsChange::Revoke { from, grant, within } => revoke(&mut table, &from, &grant, within)?,
        RightsChange::Replace(other) => table = RightsTable { revision: table.revision, ..other },
    }
    check(&table, name)?;
    // Earlier releases have accepted such names, so tables and backups may keep them.
    let users = table.users.keys().filter(|user| !before.users.contains_key(*user));
    let mut added = users.chain(table.roles.keys().filter(|role| !before.roles.contains_key(*role)));
    if !matches!(change, RightsChange::Replace(_)) && added.any(|name| name.contains(is_invisible)) {
        let why = "the name of a user or a role must not have invisible characters, \
                   or ones that change the direction of text";
        return Err(Error::InvalidRequest { why: why.into() });
    }
    table.revision += u64::from(table != *before);
    Ok(table)
}

fn find(table: &mut RightsTable, user: String) -> Result<&mut User, RightsFault> {
    table.users.get_mut(&user).ok_or(RightsFault::UserNotFound(user))
}

fn delete_role(table: &mut RightsTable, role: &str) {
    table.roles.remove(role);
    for user in table.users.values_mut() {
        user.roles.remove(role);
    }
}

fn add_grant(table: &mut RightsTable, to: Grantee, mut grant: Grant, replaces: bool) -> Result<(), RightsFault> {
    let role = to.role();
    if let Grantee::User(user) = to {
        let user = table.users.entry(user).or_default();
        // An administrator of some keys must not hand out the other grants of a role that was taken from the user.
        if user.roles.insert(role.clone()) {
            table.roles.insert(role.clone(), Vec::new());
        }
    }
    let grants = table.roles.get_mut(&role).ok_or(RightsFault::RoleNotFound(role))?;
    grant.range = normal(&grant.range);
    match grants.iter_mut().find(|other| (&other.namespaces, &other.range) == (&grant.namespaces, &grant.range)) {
        Some(same) if replaces => same.rights = grant.rights,
        Some(same) => same.rights.extend(grant.rights),
        None => grants.push(grant),
    }
    grants.sort_by(|one, other| (&one.namespaces, &one.range.start).cmp(&(&other.namespaces, &other.range.start)));
    Ok(())
}

fn revoke(table: &mut RightsTable, from: &Grantee, revoked: &Grant, within: bool) -> Result<(), RightsFault> {
    let role = from.role();
    let range = normal(&revoked.range);
    let grants = table.roles.get_mut(&role).ok_or_else(|| match from {
        Grantee::User(_) => RightsFault::NotGranted(role.clone()),
        Grantee::Role(_) => RightsFault::RoleNotFound(role.clone()),
    })?;
    let before = grants.clone();
    grants.retain_mut(|grant| {
        if grant.namespaces == revoked.namespaces && (grant.range == range || within && range.includes(&grant.range))
        {
            grant.rights.retain(|right| !revoked.rights.contains(right));
        }
        !grant.rights.is_empty()
    });
    if *grants == before {
        return Err(RightsFault::NotGranted(role));
    }
    // Undo what the first grant has created.
    if let (Grantee::User(user), true) = (from, grants.is_empty()) {
        delete_role(table, &role);
        table.users.retain(|name, rest| name != user || *rest != User::default());
    }
    Ok(())
}

fn check(table: &RightsTable, name: Option<&NamespaceName>) -> Result<(), Error> {
    let invalid = |why: String| Err(Error::InvalidRequest { why });
    let own_roles =
        table.roles.keys().map(|role| role.strip_prefix("user:").filter(|user| !user.is_empty()).unwrap_or(role));
    let mut names = table.users.keys().map(String::as_str).chain(own_roles);
    if names.any(|name| name.is_empty() || name.len() > limits::USER_NAME || name.contains(char::is_control)) {
        return invalid(format!(
            "the name of a user or a role has 1 to {} bytes, without control characters",
            limits::USER_NAME
        ));
    }
    if !table.users.values().filter_map(|user| user.password.as_ref()).all(|hash| is_bcrypt(hash) || hash.is_of_key())
    {
        return invalid(format!("the hash of a password must be of the kind bcrypt, with a cost of at most {COST}"));
    }
    for Grant { namespaces, range, rights } in table.roles.values().flatten() {
        range.validate()?;
        if rights.is_empty() || has_no_key(range) {
            return invalid(
                "a grant needs at least one permission, and a range that ends after its beginning".into(),
            );
        }
        if let Some(name) = name.filter(|name| namespaces.name().as_ref() != Some(name)) {
            return invalid(format!("a role of namespace {name} cannot have permissions in {namespaces}"));
        }
    }
    if postcard::experimental::serialized_size(table).is_ok_and(|bytes| bytes > limits::REALM_BYTES) {
        let whose = name.map_or("the cluster".into(), |name| format!("namespace {name}"));
        return invalid(format!(
            "the users and roles of {whose} would take more than {}",
            size(limits::REALM_BYTES as u64)
        ));
    }
    Ok(())
}

/// Returns whether a character lets a name look like another one. Joiners are part of some scripts, and stay allowed.
fn is_invisible(character: char) -> bool {
    matches!(character, '\u{ad}' | '\u{61c}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}')
}

fn is_bcrypt(hash: &PasswordHash) -> bool {
    let parts: Vec<&str> = hash.0.splitn(5, '$').collect();
    let ["", "2a" | "2b" | "2y", cost, rest] = parts[..] else { return false };
    rest.len() == 53 && cost.parse().is_ok_and(|cost| (4..=COST).contains(&cost))
}
